//! Attribute-based access control (`--authorization-policy-file`): one JSON policy per line.

use serde::Deserialize;
use serde_json::{Value, json};

use super::rbac::rule::{Rule, url_matches};
use super::{Attributes, Authorizer, Decision};
use crate::config_file::drop_nulls;
use crate::review::{RuleResolver, Rules};
use crate::user::{ALL_AUTHENTICATED, UserInfo};

const API_VERSION: &str = "abac.authorization.kubernetes.io/v1beta1";

/// A line that is not a policy.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct PolicyError {
    line: usize,
    problem: serde_json::Error,
}

/// Unknown fields are errors: a misspelt `readonly` would otherwise grant writes.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Policy {
    user: String,
    group: String,
    readonly: bool,
    api_group: String,
    resource: String,
    namespace: String,
    non_resource_path: String,
}

/// Allows a request if any policy matches it.
#[derive(Debug)]
pub struct Abac(Vec<Policy>);

impl Abac {
    /// # Errors
    /// The first line that is neither empty, a comment nor a policy.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        let lines = text
            .trim_start_matches('\u{feff}')
            .lines()
            .map(str::trim)
            .zip(1..);
        let lines = lines.filter(|(text, _)| !text.is_empty() && !text.starts_with('#'));
        let policies =
            lines.map(|(text, line)| Policy::parse(text).map_err(|problem| PolicyError { line, problem }));
        policies.collect::<Result<_, _>>().map(Self)
    }
}

impl Policy {
    fn parse(line: &str) -> Result<Self, serde_json::Error> {
        let mut object = Value::Object(serde_json::from_str(line)?);
        drop_nulls(&mut object);
        let mut policy = if object["apiVersion"] == API_VERSION && object["kind"] == "Policy" {
            Self::deserialize(&object["spec"])?
        } else if object["apiVersion"].is_null() {
            Self::deserialize(&object)?.with_unversioned_defaults()
        } else {
            return Err(serde::de::Error::custom(format!(
                "expected kind Policy and apiVersion {API_VERSION}"
            )));
        };
        if policy.user == "*" || policy.group == "*" {
            (policy.user, policy.group) = (String::new(), ALL_AUTHENTICATED.to_owned());
        }
        Ok(policy)
    }

    /// In the original format without `apiVersion`, an unset field matches everything.
    fn with_unversioned_defaults(mut self) -> Self {
        if self.user.is_empty() && self.group.is_empty() {
            self.group = "*".to_owned();
        }
        if self.namespace.is_empty() && self.resource.is_empty() {
            self.non_resource_path = "*".to_owned();
        }
        for field in [&mut self.namespace, &mut self.resource, &mut self.api_group] {
            if field.is_empty() {
                field.push('*');
            }
        }
        self
    }

    fn applies_to(&self, user: &UserInfo) -> bool {
        match (self.user.as_str(), self.group.as_str()) {
            ("", "") => false,
            (name, group) => {
                (name.is_empty() || name == user.name) && (group.is_empty() || user.in_group(group))
            }
        }
    }

    fn allows(&self, request: &Attributes) -> bool {
        let target_matches = if request.is_resource {
            matches(&self.namespace, &request.namespace)
                && matches(&self.resource, &request.resource)
                && matches(&self.api_group, &request.group)
        } else {
            url_matches(&self.non_resource_path, &request.path)
        };
        target_matches && self.applies_to(&request.user) && (request.is_read_only() || !self.readonly)
    }
}

fn matches(pattern: &str, value: &str) -> bool {
    pattern == "*" || pattern == value
}

impl Authorizer for Abac {
    fn authorize(&self, request: &Attributes) -> (Decision, String) {
        match self.0.iter().any(|policy| policy.allows(request)) {
            true => (Decision::Allow, String::new()),
            false => (Decision::NoOpinion, "No policy matched.".to_owned()),
        }
    }
}

impl RuleResolver for Abac {
    fn rules_for(&self, user: &UserInfo, namespace: &str) -> Rules {
        let mut rules = Vec::new();
        for policy in self.0.iter().filter(|policy| policy.applies_to(user)) {
            let verbs: &[&str] = if policy.readonly {
                &["get", "list", "watch"]
            } else {
                &["*"]
            };
            if !policy.resource.is_empty() && matches(&policy.namespace, namespace) {
                rules.push(
                    json!({"verbs": verbs, "apiGroups": [policy.api_group], "resources": [policy.resource]}),
                );
            }
            if !policy.non_resource_path.is_empty() {
                rules.push(json!({"verbs": verbs, "nonResourceURLs": [policy.non_resource_path]}));
            }
        }
        Rules {
            rules: Rule::list(&rules.into()),
            ..Rules::default()
        }
    }
}
