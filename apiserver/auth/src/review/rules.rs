//! SelfSubjectRulesReview, used by `kubectl auth can-i --list`.

use keelson_machinery::Status;
use serde_json::{Value, json};

use crate::authz::modes::AlwaysAllow;
use crate::authz::node::Node;
use crate::authz::rbac::rule::Rule;
use crate::authz::rbac::{Rbac, join_errors};
use crate::user::UserInfo;

/// The rules a user holds, as far as an authorizer can list them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    pub rules: Vec<Rule>,
    /// Some of what the user may do cannot be listed.
    pub incomplete: bool,
    pub errors: Vec<String>,
}

/// An authorizer that can list what it would allow.
pub trait RuleResolver: Send + Sync {
    fn rules_for(&self, user: &UserInfo, namespace: &str) -> Rules;
}

impl RuleResolver for Rbac {
    fn rules_for(&self, user: &UserInfo, namespace: &str) -> Rules {
        let (rules, errors) = Rbac::rules_for(self, user, namespace);
        Rules {
            rules,
            // A binding to a missing role grants nothing, so nothing is left out.
            incomplete: false,
            errors,
        }
    }
}

impl RuleResolver for AlwaysAllow {
    fn rules_for(&self, _user: &UserInfo, _namespace: &str) -> Rules {
        let all = json!([
            {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]},
            {"verbs": ["*"], "nonResourceURLs": ["*"]},
        ]);
        Rules {
            rules: Rule::list(&all),
            ..Rules::default()
        }
    }
}

impl RuleResolver for Node {
    fn rules_for(&self, user: &UserInfo, _namespace: &str) -> Rules {
        match user.is_node() {
            false => Rules::default(),
            true => Rules {
                incomplete: true,
                errors: vec!["node authorizer does not support user rule resolution".to_owned()],
                ..Rules::default()
            },
        }
    }
}

/// Answers a SelfSubjectRulesReview from all authorizers of the server.
///
/// # Errors
/// The review names no namespace.
pub fn self_subject_rules_review(
    review: &Value,
    user: &UserInfo,
    resolvers: &[std::sync::Arc<dyn RuleResolver>],
) -> Result<Value, Status> {
    let namespace = review["spec"]["namespace"].as_str().unwrap_or("");
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }
    let (mut resource_rules, mut path_rules) = (Vec::new(), Vec::new());
    let (mut incomplete, mut errors) = (false, Vec::new());
    for resolver in resolvers {
        let own = resolver.rules_for(user, namespace);
        incomplete |= own.incomplete;
        errors.extend(own.errors);
        for rule in own.rules {
            match rule.urls.is_empty() {
                true => resource_rules.push(rule.to_value()),
                false => path_rules.push(json!({"verbs": rule.verbs, "nonResourceURLs": rule.urls})),
            }
        }
    }
    let mut status = json!({
        "resourceRules": resource_rules, "nonResourceRules": path_rules, "incomplete": incomplete,
    });
    if !errors.is_empty() {
        status["evaluationError"] = join_errors(&errors).into();
    }
    let mut answer = review.clone();
    answer["spec"] = json!({});
    answer["status"] = status;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn rules_of_all_authorizers_are_listed() {
        let objects: Arc<keelson_testkit::Objects> = Arc::default();
        let resolvers: Vec<Arc<dyn RuleResolver>> =
            vec![Arc::new(Node::new(objects.clone())), Arc::new(Rbac::new(objects))];
        let node = UserInfo::new("system:node:n1", &[crate::user::NODES]);
        let review = json!({"spec": {"namespace": "dev"}});
        let answer = self_subject_rules_review(&review, &node, &resolvers).unwrap();
        let status = json!({
            "resourceRules": [], "nonResourceRules": [], "incomplete": true,
            "evaluationError": "node authorizer does not support user rule resolution",
        });
        assert_eq!(answer["status"], status);
        assert_eq!(
            self_subject_rules_review(&json!({}), &node, &resolvers)
                .unwrap_err()
                .code,
            400
        );
    }

    #[test]
    fn lists_each_binding_and_each_missing_role_once() {
        use crate::authz::rbac::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES};
        let objects: Arc<keelson_testkit::Objects> = Arc::default();
        let rules = json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]);
        objects.put(
            &CLUSTER_ROLES,
            json!({"metadata": {"name": "reader"}, "rules": rules}),
        );
        for (name, role) in [("a", "reader"), ("b", "gone"), ("c", "gone")] {
            let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": role},
                "subjects": [{"kind": "User", "name": "ann"}, {"kind": "Group", "name": "ops"}]});
            objects.put(&CLUSTER_ROLE_BINDINGS, binding);
        }
        let resolvers: [Arc<dyn RuleResolver>; 1] = [Arc::new(Rbac::new(objects))];
        let review = json!({"spec": {"namespace": "dev"}});
        let answer = self_subject_rules_review(&review, &UserInfo::new("ann", &["ops"]), &resolvers).unwrap();
        let status = json!({"resourceRules": rules, "nonResourceRules": [], "incomplete": false,
            "evaluationError": "clusterrole.rbac.authorization.k8s.io \"gone\" not found"});
        assert_eq!(answer["status"], status);
    }
}
