//! The RBAC authorizer.
//!
//! Cluster-wide bindings and the bindings of each namespace are compiled separately, when a request first needs them
//! after a change. Rules only allow: any other request is `NoOpinion`, with dangling bindings as the reason.

pub mod escalation;
mod held;
pub mod rule;
pub mod snapshot;

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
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

    /// Visits the user's cluster-wide grants, then those in the namespace, until `visit` returns a value. Without one, it
    /// returns why some grants have no rules.
    ///
    /// A large role is visited once, however many bindings grant it.
    fn visit<T>(
        &self,
        user: &UserInfo,
        namespace: &str,
        mut visit: impl FnMut(&Grant, &Arc<[Rule]>) -> Option<T>,
    ) -> Result<T, Vec<String>> {
        let (mut errors, mut seen_errors, mut seen_roles) = (Vec::new(), HashSet::new(), HashSet::new());
        let mut visit_new = |grant: &Grant| match &grant.rules {
            Ok(rules) if grant.is_large && !seen_roles.insert(rules.as_ptr()) => None,
            Ok(rules) => visit(grant, rules),
            Err(error) => {
                errors.extend(seen_errors.insert(error.clone()).then(|| error.clone()));
                None
            }
        };
        let reader = self.reader.as_ref();
        // This snapshot outlives the other, so no role there has the address of one here.
        let cluster = self.cluster.get(reader, "");
        let mut found = cluster.visit(user, "", &mut visit_new);
        if found.is_none() && !namespace.is_empty() {
            found = self
                .namespaces
                .get(reader, namespace)
                .visit(user, namespace, visit_new);
        }
        found.ok_or(errors)
    }

    /// The rules of each role that the user holds in the namespace, and what could not be resolved.
    fn roles_for(&self, user: &UserInfo, namespace: &str) -> (Vec<Arc<[Rule]>>, Vec<String>) {
        // A binding may name the user several times, for example also through a group.
        let (mut roles, mut bindings) = (Vec::new(), HashSet::new());
        let Err(errors) = self.visit(user, namespace, |grant, rules| {
            roles.extend(bindings.insert(grant.binding.clone()).then(|| rules.clone()));
            None::<Infallible>
        });
        (roles, errors)
    }

    /// Every rule the user holds in the namespace (empty: cluster-wide only), and what could not be resolved.
    pub fn rules_for(&self, user: &UserInfo, namespace: &str) -> (Vec<Rule>, Vec<String>) {
        let (roles, errors) = self.roles_for(user, namespace);
        (roles.concat(), errors)
    }
}

impl Authorizer for Rbac {
    fn authorize(&self, request: &Attributes) -> (Decision, String) {
        let allowed = self.visit(&request.user, &request.namespace, |grant, rules| {
            let allows = rules.iter().any(|rule| rule.allows(request));
            allows.then(|| format!("RBAC: allowed by {grant}"))
        });
        match allowed {
            Ok(reason) => (Decision::Allow, reason),
            Err(errors) if errors.is_empty() => (Decision::NoOpinion, String::new()),
            Err(errors) => (Decision::NoOpinion, format!("RBAC: {}", join_errors(&errors))),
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

    /// Ann has 100 bindings to one role, and each names her 100 times.
    fn often_bound(rules: Option<Value>, name: &str) -> Rbac {
        let bindings = (0..100).map(|number| {
            let ann = json!({"kind": "User", "name": "ann"});
            let mut binding = binding(Some("dev"), &number.to_string(), ("Role", name), Value::Null);
            binding["subjects"] = vec![ann; 100].into();
            (GROUP, "rolebindings", binding)
        });
        let role = rules.map(|rules| (GROUP, "roles", role("Role", Some("dev"), name, rules)));
        Rbac::new(Arc::new(Objects::new(bindings.chain(role))))
    }

    fn named_rules(names: std::ops::Range<usize>) -> Value {
        let rule = |name: usize| {
            let names = [name.to_string()];
            json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"], "resourceNames": names})
        };
        names.map(rule).collect()
    }

    #[test]
    fn repeated_grants_do_not_multiply_a_large_role() {
        let ann = UserInfo::new("ann", &[]);
        for (rules, visits) in [(1, 100), (1_000, 1)] {
            let rbac = often_bound(Some(named_rules(0..rules)), "a");
            let mut count = 0;
            _ = rbac.visit(&ann, "dev", |_, _| {
                count += 1;
                None::<()>
            });
            assert_eq!(count, visits);
            assert_eq!(rbac.rules_for(&ann, "dev").0.len(), rules * visits);
        }
        let (_, errors) = often_bound(None, &"é".repeat(8_000)).rules_for(&ann, "dev");
        assert!(matches!(&errors[..], [one] if one.len() < 1_000));
    }

    #[test]
    fn escalation_check_names_its_limit_of_work() {
        let rbac = often_bound(Some(named_rules(0..2_000)), "a");
        let mut write = request("ann", &[], "create", "dev", "roles");
        write.group = GROUP.into();
        let check = |names| {
            let wanted = role("Role", Some("dev"), "new", named_rules(names));
            escalation::check(&rbac, &rbac, &write, &wanted, None)
        };
        assert_eq!(check(0..2_000), Ok(()));
        let refusal = check(2_000..4_000).unwrap_err();
        assert!(
            refusal.message.contains("more than 256 MiB of rules"),
            "{}",
            refusal.code
        );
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
