//! The audit policy: the first matching rule sets the level and the stages of a request.

use keelson_auth::Attributes;
use keelson_machinery::{Value, yaml};
use serde::{Deserialize, Serialize};

/// How much is logged of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub enum Level {
    None,
    /// Who, what, when and how it ended.
    Metadata,
    /// What was sent too.
    Request,
    /// And what was answered.
    RequestResponse,
}

/// When an event is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Stage {
    RequestReceived,
    /// Of long-running requests: the first bytes are sent.
    ResponseStarted,
    ResponseComplete,
    Panic,
}

/// `audit.k8s.io/v1`'s Policy.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Policy {
    api_version: String,
    kind: String,
    /// Anything.
    #[serde(default, rename = "metadata")]
    _metadata: Value,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
    #[serde(default)]
    rules: Vec<Rule>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<Resources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    paths: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

/// Resources of one group.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Resources {
    #[serde(default)]
    group: String,
    #[serde(default)]
    resources: Vec<String>,
    #[serde(default)]
    resource_names: Vec<String>,
}

/// What the policy says of one request.
#[derive(Clone, Debug, PartialEq)]
pub struct Decision {
    pub level: Level,
    pub omitted: Vec<Stage>,
    pub omits_managed_fields: bool,
}

impl Policy {
    /// # Errors
    /// What is wrong with the file.
    pub fn parse(file: &[u8]) -> Result<Self, String> {
        let policy: Self = yaml::from_slice(file).map_err(|error| error.to_string())?;
        if (&*policy.api_version, &*policy.kind) != ("audit.k8s.io/v1", "Policy") {
            let (api_version, kind) = (&policy.api_version, &policy.kind);
            return Err(format!(
                "expected kind Policy of audit.k8s.io/v1, found {kind} of {api_version}"
            ));
        }
        if policy.rules.is_empty() {
            return Err("the policy has no rules".to_owned());
        }
        let mixed = |rule: &&Rule| {
            let is_of_resources = !rule.resources.is_empty() || !rule.namespaces.is_empty();
            is_of_resources && !rule.paths.is_empty()
        };
        match policy.rules.iter().find(mixed) {
            Some(_) => Err("a rule cannot apply to both resources and nonResourceURLs".to_owned()),
            None => Ok(policy),
        }
    }

    /// What upstream refuses in a policy, because it cannot mean what it says. Earlier releases accepted it.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (index, rule) in self.rules.iter().enumerate() {
            let mut warn = |problem: String| warnings.push(format!("rules[{index}]: {problem}"));
            for path in rule.paths.iter().filter(|path| *path != "*") {
                if !path.starts_with('/') || path.strip_suffix('*').unwrap_or(path).contains('*') {
                    warn(format!(
                        "{path:?} matches no request: begin it with '/', and use '*' only at its end"
                    ));
                }
            }
            for Resources {
                group,
                resources,
                resource_names,
            } in &rule.resources
            {
                if !matches!(group.as_str(), "" | "*")
                    && !keelson_machinery::names::is_dns1123_subdomain(group).is_empty()
                {
                    warn(format!(
                        "{group:?} matches no request, because it is not the name of an API group"
                    ));
                }
                if resources.is_empty() && !resource_names.is_empty() {
                    warn("resourceNames has no effect without resources".to_owned());
                }
            }
        }
        warnings
    }

    pub fn decide(&self, request: &Attributes) -> Decision {
        let rule = self.rules.iter().find(|rule| rule.fits(request));
        let own = rule.map_or(&[][..], |rule| &rule.omit_stages);
        Decision {
            level: rule.map_or(Level::None, |rule| rule.level),
            omitted: self.omit_stages.iter().chain(own).copied().collect(),
            omits_managed_fields: rule
                .and_then(|rule| rule.omit_managed_fields)
                .unwrap_or(self.omit_managed_fields),
        }
    }
}

/// Whether a list that limits a rule takes the text; an empty one limits nothing.
fn takes(list: &[String], text: &str) -> bool {
    list.is_empty() || list.iter().any(|one| one == text)
}

impl Rule {
    fn fits(&self, request: &Attributes) -> bool {
        let groups = &request.user.groups;
        let who = takes(&self.users, &request.user.name)
            && (self.user_groups.is_empty() || groups.iter().any(|group| self.user_groups.contains(group)));
        who && takes(&self.verbs, &request.verb) && self.fits_what(request)
    }

    fn fits_what(&self, request: &Attributes) -> bool {
        if !self.resources.is_empty() || !self.namespaces.is_empty() {
            let fits = |resources: &Resources| resources.fit(request);
            return request.is_resource
                && takes(&self.namespaces, &request.namespace)
                && (self.resources.is_empty() || self.resources.iter().any(fits));
        }
        let fits = |path: &String| match path.strip_suffix('*') {
            Some(start) => request.path.starts_with(start),
            None => *path == request.path,
        };
        self.paths.is_empty() || (!request.is_resource && self.paths.iter().any(fits))
    }
}

impl Resources {
    fn fit(&self, request: &Attributes) -> bool {
        let (resource, subresource) = (&*request.resource, &*request.subresource);
        let fits = |written: &String| match written.split_once('/') {
            _ if written == "*" => true,
            None => written == resource && subresource.is_empty(),
            Some((_, "")) => false,
            Some(("*", part)) => part == subresource,
            // A subresource, or the resource with all of them.
            Some((whole, part)) => whole == resource && (part == "*" || part == subresource),
        };
        (self.group == "*" || self.group == *request.group)
            && (self.resources.is_empty()
                || takes(&self.resource_names, &request.name) && self.resources.iter().any(fits))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keelson_auth::UserInfo;

    use super::*;

    const POLICY: &str = r#"
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
omitManagedFields: true
rules:
- level: None
  users: ["system:kube-proxy"]
  verbs: [watch]
  resources: [{group: "", resources: [endpoints, services]}]
- level: None
  userGroups: ["system:authenticated"]
  nonResourceURLs: ["/api*", "/version"]
- level: Request
  resources: [{group: "", resources: [configmaps], resourceNames: [mine]}]
  namespaces: [kube-system]
  omitManagedFields: false
- level: Metadata
  resources: [{group: "", resources: [secrets, "pods/*", "*/status"]}]
- level: RequestResponse
  resources: [{group: apps}]
  omitStages: [ResponseStarted]
"#;

    fn request(verb: &str, what: &str) -> Attributes {
        let mut parts = what.split(' ');
        let mut next = || parts.next().unwrap_or_default().to_owned();
        let resource = next();
        let (resource, subresource) = resource.split_once('/').unwrap_or((&resource, ""));
        Attributes {
            user: Arc::new(UserInfo::new("system:kube-proxy", &["system:authenticated"])),
            verb: verb.to_owned().into(),
            is_resource: !what.starts_with('/'),
            path: what.to_owned(),
            resource: resource.to_owned().into(),
            subresource: subresource.to_owned().into(),
            group: next().replace("core", "").into(),
            namespace: next(),
            name: next(),
            ..Attributes::default()
        }
    }

    #[test]
    fn the_first_rule_that_fits_decides() {
        let policy = Policy::parse(POLICY.as_bytes()).unwrap();
        for (verb, what, level) in [
            ("watch", "services core", Level::None),
            ("list", "services core", Level::None),
            ("get", "/api/v1", Level::None),
            ("get", "/metrics", Level::None),
            ("update", "configmaps core kube-system mine", Level::Request),
            ("update", "configmaps core kube-system other", Level::None),
            ("update", "configmaps core default mine", Level::None),
            ("get", "secrets core", Level::Metadata),
            ("get", "pods core", Level::Metadata),
            ("get", "pods/log core", Level::Metadata),
            ("update", "nodes/status core", Level::Metadata),
            ("update", "nodes core", Level::None),
            ("create", "deployments apps", Level::RequestResponse),
        ] {
            assert_eq!(policy.decide(&request(verb, what)).level, level, "{verb} {what}");
        }
        let apps = policy.decide(&request("get", "deployments apps"));
        assert_eq!(apps.omitted, [Stage::RequestReceived, Stage::ResponseStarted]);
        let mine = policy.decide(&request("get", "configmaps core kube-system mine"));
        assert!(apps.omits_managed_fields && !mine.omits_managed_fields);
    }

    #[test]
    fn matches_groups_and_subresources_as_upstream() {
        for (group, resource, what, matches) in [
            ("*", "secrets", "secrets core", true),
            ("*", "secrets", "secrets example.com", true),
            ("*", "secrets", "pods core", false),
            ("", "secrets", "secrets example.com", false),
            ("", "*/", "pods core", false),
            ("", "pods/", "pods core", false),
        ] {
            let rule =
                format!("{{level: Metadata, resources: [{{group: '{group}', resources: ['{resource}']}}]}}");
            let file = format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{rule}]");
            let level = Policy::parse(file.as_bytes())
                .unwrap()
                .decide(&request("get", what))
                .level;
            assert_eq!(level == Level::Metadata, matches, "{rule} {what}");
        }
    }

    #[test]
    fn warns_of_rules_that_miss_their_requests() {
        assert_eq!(Policy::parse(POLICY.as_bytes()).unwrap().warnings(), [""; 0]);
        for rule in [
            "nonResourceURLs: [api]",
            "nonResourceURLs: [/*/a]",
            "resources: [{group: apps/v1}]",
            "resources: [{resourceNames: [a]}]",
        ] {
            let file = format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{{level: None, {rule}}}]");
            assert_eq!(
                Policy::parse(file.as_bytes()).unwrap().warnings().len(),
                1,
                "{rule}"
            );
        }
    }

    #[test]
    fn rejects_invalid_policies() {
        let rules = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:";
        for (file, why) in [
            ("kind: Pod\napiVersion: v1", "expected kind Policy"),
            (&format!("{rules} []"), "no rules"),
            (&format!("{rules}\n- level: All"), "unknown variant"),
            (&format!("{rules}\n- level: None\n  user: [a]"), "unknown field"),
            (
                &format!("{rules}\n- level: None\n  namespaces: [a]\n  nonResourceURLs: [/a]"),
                "both",
            ),
        ] {
            let error = Policy::parse(file.as_bytes()).unwrap_err();
            assert!(error.contains(why), "{file}: {error}");
        }
    }
}
