//! The RBAC authorizer.
//!
//! Cluster-wide bindings and the bindings of each namespace are compiled separately, when a request first needs them
//! after a change. Rules only allow: any other request is `NoOpinion`, with dangling bindings as the reason.

pub mod escalation;
pub mod rule;
pub mod snapshot;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use keelson_machinery::{GroupResource, ObjectReader};
use parking_lot::RwLock;

use self::rule::Rule;
use self::snapshot::{Grant, Snapshot};
use super::{Attributes, Authorizer, Decision};
use crate::user::UserInfo;

pub const GROUP: &str = "rbac.authorization.k8s.io";
pub const ROLES: GroupResource = GroupResource::new(GROUP, "roles");
pub const CLUSTER_ROLES: GroupResource = GroupResource::new(GROUP, "clusterroles");
pub const ROLE_BINDINGS: GroupResource = GroupResource::new(GROUP, "rolebindings");
pub const CLUSTER_ROLE_BINDINGS: GroupResource = GroupResource::new(GROUP, "clusterrolebindings");

/// Decides by the cluster's roles and bindings.
pub struct Rbac {
    reader: Arc<dyn ObjectReader>,
    cluster: Compiled<2>,
    namespaces: Compiled<3>,
}

/// Snapshots by namespace, valid while the generations of `N` resources stay the same.
struct Compiled<const N: usize> {
    resources: [GroupResource; N],
    snapshots: RwLock<([u64; N], Snapshots)>,
}

type Snapshots = HashMap<String, Arc<Snapshot>>;

impl<const N: usize> Compiled<N> {
    fn new(resources: [GroupResource; N]) -> Self {
        Self {
            resources,
            snapshots: RwLock::new(([0; N], HashMap::new())),
        }
    }

    fn get(&self, reader: &dyn ObjectReader, namespace: &str) -> Arc<Snapshot> {
        // Read before the objects, so a snapshot is never cached under generations newer than its contents.
        let generations = self
            .resources
            .each_ref()
            .map(|resource| reader.generation(resource));
        if let (cached_at, snapshots) = &*self.snapshots.read()
            && *cached_at == generations
            && let Some(snapshot) = snapshots.get(namespace)
        {
            return snapshot.clone();
        }
        let snapshot = Arc::new(Snapshot::compile_scope(reader, namespace));
        // Clients choose the namespace, so only those that have bindings are cached.
        if !snapshot.is_empty() {
            let mut cached = self.snapshots.write();
            if cached.0 != generations {
                *cached = (generations, HashMap::new());
            }
            cached.1.insert(namespace.to_owned(), snapshot.clone());
        }
        snapshot
    }
}

impl Rbac {
    pub fn new(reader: Arc<dyn ObjectReader>) -> Self {
        Self {
            reader,
            cluster: Compiled::new([CLUSTER_ROLES, CLUSTER_ROLE_BINDINGS]),
            namespaces: Compiled::new([CLUSTER_ROLES, ROLES, ROLE_BINDINGS]),
        }
    }

    /// Compiles the whole current policy.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        Arc::new(Snapshot::compile(self.reader.as_ref()))
    }

    /// Visits the user's cluster-wide grants, then those in the namespace, until `visit` returns a value.
    fn visit<T>(
        &self,
        user: &UserInfo,
        namespace: &str,
        mut visit: impl FnMut(&Grant) -> Option<T>,
    ) -> Option<T> {
        let reader = self.reader.as_ref();
        let found = self.cluster.get(reader, "").visit(user, "", &mut visit);
        if found.is_some() || namespace.is_empty() {
            return found;
        }
        self.namespaces
            .get(reader, namespace)
            .visit(user, namespace, visit)
    }

    /// Every rule the user holds in the namespace (empty: cluster-wide only), and what could not be resolved.
    pub fn rules_for(&self, user: &UserInfo, namespace: &str) -> (Vec<Rule>, Vec<String>) {
        let mut rules = Vec::new();
        let mut errors = Vec::new();
        // A binding may name the user several times, for example also through a group.
        let mut bindings = HashSet::new();
        self.visit(user, namespace, |grant| {
            match &grant.rules {
                Ok(own) if bindings.insert(grant.binding.clone()) => rules.extend(own.iter().cloned()),
                Err(error) if !errors.contains(error) => errors.push(error.clone()),
                _ => {}
            }
            None::<()>
        });
        (rules, errors)
    }
}

impl Authorizer for Rbac {
    fn authorize(&self, request: &Attributes) -> (Decision, String) {
        let mut errors: Vec<String> = Vec::new();
        let allowed = self.visit(&request.user, &request.namespace, |grant| match &grant.rules {
            Ok(rules) => rules
                .iter()
                .any(|rule| rule.allows(request))
                .then(|| grant.to_string()),
            Err(error) => {
                if !errors.contains(error) {
                    errors.push(error.clone());
                }
                None
            }
        });
        match (allowed, errors.as_slice()) {
            (Some(by), _) => (Decision::Allow, format!("RBAC: allowed by {by}")),
            (None, []) => (Decision::NoOpinion, String::new()),
            (None, all) => (Decision::NoOpinion, format!("RBAC: {}", join_errors(all))),
        }
    }
}

/// One error as it is, several in brackets.
pub(crate) fn join_errors(errors: &[String]) -> String {
    match errors {
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keelson_testkit::Objects;
    use serde_json::{Value, json};

    fn role(kind: &str, namespace: Option<&str>, name: &str, rules: Value) -> Value {
        let mut role = json!({"kind": kind, "metadata": {"name": name}, "rules": rules});
        if let Some(namespace) = namespace {
            role["metadata"]["namespace"] = namespace.into();
        }
        role
    }

    fn binding(namespace: Option<&str>, name: &str, to: (&str, &str), subject: Value) -> Value {
        let mut binding = json!({
            "metadata": {"name": name},
            "roleRef": {"apiGroup": GROUP, "kind": to.0, "name": to.1},
            "subjects": [subject],
        });
        if let Some(namespace) = namespace {
            binding["metadata"]["namespace"] = namespace.into();
        }
        binding
    }

    fn cluster() -> Arc<Objects> {
        let read_pods = json!([{"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods"]}]);
        let all = json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]);
        Arc::new(Objects::new([
            (
                GROUP,
                "clusterroles",
                role("ClusterRole", None, "reader", read_pods.clone()),
            ),
            (GROUP, "roles", role("Role", Some("dev"), "owner", all)),
            (
                GROUP,
                "clusterrolebindings",
                binding(
                    None,
                    "readers",
                    ("ClusterRole", "reader"),
                    json!({"kind": "Group", "name": "ops"}),
                ),
            ),
            (
                GROUP,
                "rolebindings",
                binding(
                    Some("dev"),
                    "owners",
                    ("Role", "owner"),
                    json!({"kind": "ServiceAccount", "name": "ci", "namespace": "build"}),
                ),
            ),
            (
                GROUP,
                "rolebindings",
                binding(
                    Some("dev"),
                    "broken",
                    ("ClusterRole", "gone"),
                    json!({"kind": "User", "name": "bob"}),
                ),
            ),
        ]))
    }

    fn request(
        user: &str,
        groups: &[&str],
        verb: &str,
        namespace: &str,
        resource: &'static str,
    ) -> Attributes {
        Attributes {
            user: Arc::new(UserInfo::new(user, groups)),
            verb: verb.to_owned().into(),
            namespace: namespace.to_owned(),
            resource: resource.into(),
            is_resource: true,
            ..Attributes::default()
        }
    }

    #[test]
    fn decisions_and_reasons_are_upstreams() {
        let rbac = Rbac::new(cluster());
        let ci = "system:serviceaccount:build:ci";
        for (request, decision, reason) in [
            (
                request("ann", &["ops"], "list", "dev", "pods"),
                Decision::Allow,
                r#"RBAC: allowed by ClusterRoleBinding "readers" of ClusterRole "reader" to Group "ops""#,
            ),
            (
                request("ann", &["ops"], "delete", "dev", "pods"),
                Decision::NoOpinion,
                "",
            ),
            (
                request(ci, &[], "delete", "dev", "secrets"),
                Decision::Allow,
                r#"RBAC: allowed by RoleBinding "owners/dev" of Role "owner" to ServiceAccount "ci/build""#,
            ),
            (
                request(ci, &[], "delete", "prod", "secrets"),
                Decision::NoOpinion,
                "",
            ),
            (request(ci, &[], "delete", "", "secrets"), Decision::NoOpinion, ""),
            (
                request("bob", &[], "get", "dev", "pods"),
                Decision::NoOpinion,
                r#"RBAC: clusterrole.rbac.authorization.k8s.io "gone" not found"#,
            ),
        ] {
            assert_eq!(
                rbac.authorize(&request),
                (decision, reason.to_owned()),
                "{request:?}"
            );
        }
    }

    #[test]
    fn binding_changes_apply_immediately() {
        let objects = cluster();
        let rbac = Rbac::new(objects.clone());
        let list = request("ann", &["ops"], "list", "", "pods");
        assert_eq!(rbac.authorize(&list).0, Decision::Allow);
        objects.remove(&CLUSTER_ROLE_BINDINGS, None, "readers");
        assert_eq!(rbac.authorize(&list).0, Decision::NoOpinion);
    }

    #[test]
    fn prevents_privilege_escalation() {
        let rbac = Rbac::new(cluster());
        let mut write = request("ann", &["ops"], "create", "dev", "roles");
        write.group = GROUP.into();
        let allowed = role(
            "Role",
            Some("dev"),
            "new",
            json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]),
        );
        assert_eq!(escalation::check(&rbac, &rbac, &write, &allowed, None), Ok(()));
        let refused = role(
            "Role",
            Some("dev"),
            "new",
            json!([{"verbs": ["get", "delete"], "apiGroups": [""], "resources": ["pods", "secrets"]}]),
        );
        let status = escalation::check(&rbac, &rbac, &write, &refused, None).unwrap_err();
        assert_eq!(
            status.message,
            "roles.rbac.authorization.k8s.io \"new\" is forbidden: user \"ann\" (groups=[\"ops\"]) is attempting to \
             grant RBAC permissions not currently held:\n\
             {APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"delete\"]}\n\
             {APIGroups:[\"\"], Resources:[\"secrets\"], Verbs:[\"get\" \"delete\"]}"
        );
        write.resource = "rolebindings".into();
        let to_owner = binding(
            Some("dev"),
            "x",
            ("Role", "owner"),
            json!({"kind": "User", "name": "ann"}),
        );
        let status = escalation::check(&rbac, &rbac, &write, &to_owner, None).unwrap_err();
        assert!(
            status
                .message
                .ends_with(r#"{APIGroups:["*"], Resources:["*"], Verbs:["*"]}"#),
            "{status}"
        );
        let to_nothing = binding(
            Some("dev"),
            "x",
            ("Role", "none"),
            json!({"kind": "User", "name": "ann"}),
        );
        assert_eq!(
            escalation::check(&rbac, &rbac, &write, &to_nothing, None)
                .unwrap_err()
                .code,
            404
        );
    }

    #[test]
    fn aggregation_needs_every_permission() {
        let rbac = Rbac::new(cluster());
        let mut write = request("ann", &["ops"], "create", "", "clusterroles");
        write.group = GROUP.into();
        let sum = json!({"metadata": {"name": "sum"}, "aggregationRule": {"clusterRoleSelectors": [{}]}});
        let status = escalation::check(&rbac, &rbac, &write, &sum, None).unwrap_err();
        assert!(status.message.ends_with("to use the aggregationRule"), "{status}");
    }

    #[test]
    fn asks_for_bind_and_escalate_in_every_version() {
        struct AnyVersion;
        impl Authorizer for AnyVersion {
            fn authorize(&self, request: &Attributes) -> (Decision, String) {
                assert_eq!(&*request.version, "*");
                (Decision::Allow, String::new())
            }
        }
        let rbac = Rbac::new(cluster());
        let object = json!({"metadata": {"name": "x"}, "roleRef": {"kind": "Role", "name": "owner"}});
        for resource in ["roles", "rolebindings"] {
            let mut write = request("ann", &[], "create", "dev", resource);
            write.group = GROUP.into();
            assert_eq!(
                escalation::check(&rbac, &AnyVersion, &write, &object, None),
                Ok(())
            );
        }
    }
}
