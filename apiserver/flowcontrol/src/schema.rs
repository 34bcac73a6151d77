//! Matches requests against a FlowSchema.

use keelson_identity::UserInfo;
use serde::Deserialize;

/// The attributes of a request that FlowSchemas match on.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub user: &'a UserInfo,
    pub verb: &'a str,
    pub is_resource: bool,
    pub group: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub path: &'a str,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SchemaSpec {
    pub priority_level_configuration: Named,
    pub matching_precedence: i32,
    distinguisher_method: Option<Distinguisher>,
    rules: Vec<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Named {
    pub name: String,
    namespace: String,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type")]
enum Distinguisher {
    ByUser,
    ByNamespace,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    subjects: Vec<Subject>,
    resource_rules: Vec<ResourceRule>,
    non_resource_rules: Vec<PathRule>,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "kind", rename_all_fields = "camelCase")]
enum Subject {
    User { user: Named },
    Group { group: Named },
    ServiceAccount { service_account: Named },
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResourceRule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    namespaces: Vec<String>,
    cluster_scope: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PathRule {
    verbs: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    urls: Vec<String>,
}

impl SchemaSpec {
    pub fn matches(&self, request: &Request<'_>) -> bool {
        self.rules.iter().any(|rule| {
            rule.subjects.iter().any(|subject| subject.matches(request.user))
                && match request.is_resource {
                    true => rule.resource_rules.iter().any(|rule| rule.matches(request)),
                    false => rule.non_resource_rules.iter().any(|rule| rule.matches(request)),
                }
        })
    }

    /// What separates the request's flow from the schema's other flows.
    pub fn distinguisher<'a>(&self, request: &Request<'a>) -> &'a str {
        match self.distinguisher_method {
            Some(Distinguisher::ByUser) => &request.user.name,
            Some(Distinguisher::ByNamespace) => request.namespace,
            None => "",
        }
    }
}

impl Subject {
    fn matches(&self, requester: &UserInfo) -> bool {
        match self {
            Self::User { user } => user.name == "*" || user.name == requester.name,
            Self::Group { group } => group.name == "*" || requester.in_group(&group.name),
            Self::ServiceAccount {
                service_account: account,
            } => requester.service_account().is_some_and(|(namespace, name)| {
                account.namespace == namespace && (account.name == "*" || account.name == name)
            }),
        }
    }
}

fn includes(patterns: &[String], value: &str) -> bool {
    patterns.iter().any(|pattern| pattern == "*" || pattern == value)
}

impl ResourceRule {
    fn matches(&self, request: &Request<'_>) -> bool {
        let is_resource = |pattern: &String| {
            pattern == "*"
                || pattern.split_once('/').unwrap_or((pattern, "")) == (request.resource, request.subresource)
        };
        includes(&self.verbs, request.verb)
            && includes(&self.api_groups, request.group)
            && self.resources.iter().any(is_resource)
            && match request.namespace {
                "" => self.cluster_scope,
                namespace => includes(&self.namespaces, namespace),
            }
    }
}

impl PathRule {
    /// A URL also matches the paths below it, with or without a trailing `/*`.
    fn matches(&self, request: &Request<'_>) -> bool {
        let is_below = |url: &String| {
            let rest = request.path.strip_prefix(url.trim_end_matches(['*', '/']));
            rest.is_some_and(|rest| rest.starts_with('/'))
        };
        includes(&self.verbs, request.verb)
            && (includes(&self.urls, request.path) || self.urls.iter().any(is_below))
    }
}
