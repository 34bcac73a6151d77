//! Roles and bindings for administrators, joining machines and add-ons.

use serde_json::{Value, json};

use crate::certificates::pki;
use crate::model::addons::{self, Addon};
use crate::model::token::NODE_TOKEN_GROUP;

const GROUP: &str = "rbac.authorization.k8s.io";
const JOINING: Subject<'static> = ("Group", NODE_TOKEN_GROUP);
const NODES: Subject<'static> = ("Group", "system:nodes");
const SYSTEM: Option<&str> = Some("kube-system");

pub const DNS_POLICY: &str = "keelson-cluster-dns";
pub(super) const NETWORK_POLICY: &str = "keelson:network-policy";

/// Keelson's API server denies everything to the nodes and add-ons that are bound to this role.
const REVOKED: &str = "keelson:revoked";
/// The policy of releases up to 0.4.0 finds revocations by this label.
const EXPELLED_LABEL: &str = "keelson.io/expelled";

/// Kind and name.
type Subject<'a> = (&'a str, &'a str);

/// Binds the group of `admin.conf`. Unlike `system:masters`, this access can be revoked.
pub fn admins() -> Value {
    binding(
        None,
        "kubeadm:cluster-admins",
        "cluster-admin",
        &[("Group", "kubeadm:cluster-admins")],
    )
}

/// Binds the agents and commands of control nodes. They apply the operator's manifests, which may hold any object.
pub fn agents() -> Value {
    binding(None, pki::AGENTS, "cluster-admin", &[("Group", pki::AGENTS)])
}

/// Lets the API server call kubelets, and nothing else.
pub fn kubelet_client() -> Value {
    binding(
        None,
        "kubeadm:apiserver-kubelet-client",
        "system:kubelet-api-admin",
        &[("User", pki::KUBELET_CLIENT)],
    )
}

/// Lets joining machines find the cluster and request certificates.
pub fn bootstrap_rules() -> Vec<Value> {
    let csr = "system:certificates.k8s.io:certificatesigningrequests";
    let mut rules = vec![
        binding(
            None,
            "kubeadm:kubelet-bootstrap",
            "system:node-bootstrapper",
            &[JOINING],
        ),
        binding(
            None,
            "kubeadm:node-autoapprove-bootstrap",
            &format!("{csr}:nodeclient"),
            &[JOINING],
        ),
        binding(
            None,
            "kubeadm:node-autoapprove-certificate-rotation",
            &format!("{csr}:selfnodeclient"),
            &[NODES],
        ),
    ];
    rules.extend(grant(
        None,
        "kubeadm:get-nodes",
        &[rule("", &["nodes"], &["get"])],
        &[JOINING],
    ));
    rules.extend(grant(
        Some("kube-public"),
        "kubeadm:bootstrap-signer-clusterinfo",
        &[named("configmaps", "cluster-info", &["get"])],
        &[("User", "system:anonymous")],
    ));
    rules
}

/// Lets nodes read the cluster model.
pub fn configuration_rules() -> Vec<Value> {
    let reader = |role, name, verbs: &[&str]| {
        grant(
            SYSTEM,
            role,
            &[named("configmaps", name, verbs)],
            &[JOINING, NODES],
        )
    };
    [
        reader("kubeadm:nodes-kubeadm-config", "kubeadm-config", &["get"]),
        reader(
            "keelson:addons",
            addons::optional::CONFIG_MAP,
            &["get", "list", "watch"],
        ),
        // The subjects are in upstream's order, so that an adoption leaves the binding unchanged.
        grant(
            SYSTEM,
            "kubeadm:kubelet-config",
            &[named("configmaps", "kubelet-config", &["get"])],
            &[NODES, JOINING],
        ),
        reader(
            "keelson:control-nodes",
            crate::model::cluster::CONTROL_NODES,
            &["get", "list", "watch"],
        ),
        image_rules(),
        // An agent sees in the Leases of the control nodes whether they read its heartbeat.
        grant(
            Some("kube-node-lease"),
            "keelson:heartbeats",
            &[rule("coordination.k8s.io", &["leases"], &["get"])],
            &[NODES],
        ),
    ]
    .concat()
}

/// Lets nodes follow the registry setting and the offers of image archives. A bootstrap token cannot read the logins.
pub fn image_rules() -> [Value; 2] {
    let read = ["get", "list", "watch"];
    let rules = [
        named("configmaps", crate::model::images::CONFIG_MAP, &read),
        named("secrets", crate::model::registries::SECRET, &read),
    ];
    grant(SYSTEM, "keelson:images", &rules, &[NODES])
}

/// Lets nodes read the record of an adoption, and our kube-proxy run while upstream's keeps its binding.
pub fn adoption_rules(record: &str) -> Vec<Value> {
    let proxy = [("User", addons::PROXY.user), ("Group", addons::PROXY.group)];
    let mut rules = vec![binding(None, "keelson:adoption", "system:node-proxier", &proxy)];
    rules.extend(grant(
        SYSTEM,
        "keelson:adoption",
        &[named("configmaps", record, &["get"])],
        &[NODES],
    ));
    rules
}

/// Lets joining control nodes read the encrypted keys.
pub fn uploaded_keys_rules(secret: &str) -> [Value; 2] {
    grant(
        SYSTEM,
        "kubeadm:kubeadm-certs",
        &[named("secrets", secret, &["get"])],
        &[JOINING],
    )
}

/// The rights of one add-on. `shared` also grants them to kubelets, for workers that still run Keelson 0.1.
pub fn addon_rules(addon: Addon, shared: bool) -> Vec<Value> {
    let mut to = vec![("User", addon.user), ("Group", addon.group)];
    to.extend(shared.then_some(NODES));
    let read = ["get", "list", "watch"];
    let slices = |verbs: &[&str]| rule("discovery.k8s.io", &["endpointslices"], verbs);
    match addon {
        addons::PROXY => vec![binding(None, "kubeadm:node-proxier", "system:node-proxier", &to)],
        addons::DNS => [
            grant(
                None,
                addon.group,
                &[
                    rule("", &["services", "namespaces", "nodes"], &read),
                    slices(&read),
                ],
                &to,
            ),
            grant(
                SYSTEM,
                addon.group,
                &[
                    slices(&["create", "update", "delete"]),
                    named("configmaps", "kube-dns", &read),
                ],
                &to,
            ),
        ]
        .concat(),
        _ => [
            grant(None, addon.group, &[rule("", &["nodes"], &read)], &to),
            // Events about Nodes are in this namespace.
            grant(
                Some("default"),
                addon.group,
                &[rule("", &["events"], &["create", "patch"])],
                &to,
            ),
        ]
        .concat(),
    }
}

/// Enforcing NetworkPolicy needs the labels and addresses of all pods. A cluster can do without both.
pub fn network_policy_rules(enforced: bool) -> [Value; 2] {
    let rules = [
        rule("", &["pods", "namespaces"], &["list", "watch"]),
        rule("networking.k8s.io", &["networkpolicies"], &["list", "watch"]),
    ];
    grant_to_enforcer(None, &rules, enforced)
}

/// Enforcing a rule for DNS needs the endpoints of its Service.
pub fn network_policy_dns_rules(enforced: bool) -> [Value; 2] {
    let slices = rule("discovery.k8s.io", &["endpointslices"], &["list", "watch"]);
    grant_to_enforcer(SYSTEM, &[slices], enforced)
}

fn grant_to_enforcer(namespace: Option<&str>, rules: &[Value], enforced: bool) -> [Value; 2] {
    let to = [("User", addons::NETWORK.user), ("Group", addons::NETWORK.group)];
    grant(namespace, NETWORK_POLICY, rules, if enforced { &to } else { &[] })
}

/// Confines a worker's DNS process to the EndpointSlice that serves its own node, which RBAC cannot express.
pub fn dns_policy() -> [Value; 2] {
    let own_name =
        "(request.operation == 'DELETE' ? oldObject : object).metadata.name == 'kube-dns-' + variables.node";
    let own_node = "request.operation == 'DELETE' || \
        object.metadata.labels['kubernetes.io/service-name'] == 'kube-dns' && object.endpoints.all(e, \
        e.nodeName == variables.node && e.hints.forNodes.map(n, n.name) == [variables.node])";
    // The owner makes the garbage collector remove the slice of a Node that does not exist.
    let one_address = "request.operation == 'DELETE' || \
        object.addressType != 'FQDN' && object.endpoints.map(e, size(e.addresses)) == [1] && \
        has(object.metadata.ownerReferences) && \
        object.metadata.ownerReferences.map(o, [o.apiVersion, o.kind, o.name]) == [['v1', 'Node', variables.node]]";
    let message = "cluster-dns may only publish the kube-dns endpoint of its own node";
    let is_worker = format!("request.userInfo.username.startsWith('{}:')", addons::DNS.group);
    let spec = json!({
        "matchConstraints": {"resourceRules": [slice_writes(&["CREATE", "UPDATE", "DELETE"])]},
        "matchConditions": [{"name": "dns", "expression": is_worker}],
        "variables": [{"name": "node", "expression": "request.userInfo.username.split(':')[2]"}],
        "validations": ([own_name, own_node, one_address].map(|check| json!({"expression": check,
            "message": message}))),
    });
    policy(DNS_POLICY, &spec)
}

/// The name of the ClusterRoleBinding that marks a node as expelled.
pub fn expulsion_name(node: &str) -> String {
    format!("{REVOKED}:{node}")
}

/// Revokes all identities of a worker. Upstream's API server ignores the binding, so a policy also keeps the node from
/// registering and from getting certificates.
pub fn expulsion(node: &str) -> Vec<Value> {
    let users = addons::worker_users(node);
    let subjects = Vec::from_iter(users.iter().map(|user| ("User", user.as_str())));
    let mut revocation = binding(None, &expulsion_name(node), REVOKED, &subjects);
    revocation["metadata"]["labels"] = json!({EXPELLED_LABEL: "true"});
    // No API has this resource. With the rule, only those who hold every right can bind the role.
    let [role, _] = grant(
        None,
        REVOKED,
        &[rule("keelson.io", &["revocations"], &["use"])],
        &[],
    );
    [[role, revocation], expulsion_policy()].concat()
}

/// Recognizes an expelled node by the one right that its revocation grants. A node that has every right is not expelled.
pub fn expulsion_policy() -> [Value; 2] {
    let creates = |group: &str, resource: &str| {
        json!({"apiGroups": [group], "apiVersions": ["*"],
            "resources": [resource], "operations": ["CREATE"]})
    };
    let may = |verb: &str| {
        format!("authorizer.group('keelson.io').resource('revocations').check('{verb}').allowed()")
    };
    let spec = json!({
        "matchConstraints": {"resourceRules": [
            creates("", "nodes"), creates("certificates.k8s.io", "certificatesigningrequests"),
        ]},
        "matchConditions": [{"name": "node", "expression": "request.userInfo.username.startsWith('system:node:')"}],
        "validations": [{
            "expression": format!("!{} || {}", may("use"), may("get")),
            "message": "this node was expelled from the cluster",
        }],
    });
    policy("keelson-expelled-nodes", &spec)
}

fn slice_writes(operations: &[&str]) -> Value {
    json!({
        "apiGroups": ["discovery.k8s.io"], "apiVersions": ["v1"], "resources": ["endpointslices"],
        "operations": operations,
    })
}

/// An admission policy, and a binding that enforces it. It has no parameters, because an extension API server does not become
/// ready until it can watch those of every policy.
fn policy(name: &str, spec: &Value) -> [Value; 2] {
    let version = "admissionregistration.k8s.io/v1";
    // The nulls remove the parameters of an earlier release's objects.
    let binding = json!({"policyName": name, "validationActions": ["Deny"], "paramRef": null});
    let mut spec = spec.clone();
    spec["paramKind"] = Value::Null;
    [
        ("ValidatingAdmissionPolicy", &spec),
        ("ValidatingAdmissionPolicyBinding", &binding),
    ]
    .map(
        |(kind, spec)| json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}),
    )
}

fn rule(group: &str, resources: &[&str], verbs: &[&str]) -> Value {
    json!({"apiGroups": [group], "resources": resources, "verbs": verbs})
}

fn named(resource: &str, name: &str, verbs: &[&str]) -> Value {
    json!({"apiGroups": [""], "resources": [resource], "resourceNames": [name], "verbs": verbs})
}

fn role_kind(namespace: Option<&str>) -> &'static str {
    if namespace.is_some() {
        "Role"
    } else {
        "ClusterRole"
    }
}

/// A role, and a binding of the same name.
fn grant(namespace: Option<&str>, name: &str, rules: &[Value], to: &[Subject<'_>]) -> [Value; 2] {
    let role = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": role_kind(namespace),
        "metadata": {"name": name, "namespace": namespace}, "rules": rules,
    });
    [role, binding(namespace, name, name, to)]
}

fn binding(namespace: Option<&str>, name: &str, role: &str, to: &[Subject<'_>]) -> Value {
    let subjects: Value = to
        .iter()
        .map(|(kind, name)| json!({"apiGroup": GROUP, "kind": kind, "name": name}))
        .collect();
    json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": format!("{}Binding", role_kind(namespace)),
        "metadata": {"name": name, "namespace": namespace},
        "roleRef": {"apiGroup": GROUP, "kind": role_kind(namespace), "name": role}, "subjects": subjects,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addon_rights_exclude_kubelets_and_pods() {
        for addon in addons::ALL {
            let text = json!(addon_rules(addon, false)).to_string();
            assert!(
                text.contains(addon.group) && !text.contains("system:nodes") && !text.contains("pods"),
                "{text}"
            );
        }
    }
}
