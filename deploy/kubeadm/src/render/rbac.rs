//! Roles and bindings for administrators, joining machines and add-ons.

use serde_json::{Value, json};

use crate::model::addons::{self, Addon};
use crate::model::token::NODE_TOKEN_GROUP;

const GROUP: &str = "rbac.authorization.k8s.io";
const JOINING: Subject = ("Group", NODE_TOKEN_GROUP);
const NODES: Subject = ("Group", "system:nodes");
const SYSTEM: Option<&str> = Some("kube-system");

/// Kind and name.
type Subject = (&'static str, &'static str);

/// Binds the group of `admin.conf`. Unlike `system:masters`, this access can be revoked.
pub fn admins() -> Value {
    binding(
        None,
        "kubeadm:cluster-admins",
        "cluster-admin",
        &[("Group", "kubeadm:cluster-admins")],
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
        reader("kubeadm:kubelet-config", "kubelet-config", &["get"]),
        reader(
            "keelson:control-nodes",
            crate::model::cluster::CONTROL_NODES,
            &["get", "list", "watch"],
        ),
    ]
    .concat()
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
        _ => grant(None, addon.group, &[rule("", &["nodes"], &read)], &to).into(),
    }
}

/// Enforcing NetworkPolicy needs the labels and addresses of all pods. A cluster can do without both.
pub fn network_policy_rules(enforced: bool) -> [Value; 2] {
    let rules = [
        rule("", &["pods", "namespaces"], &["list", "watch"]),
        rule("networking.k8s.io", &["networkpolicies"], &["list", "watch"]),
    ];
    let to = [("User", addons::NETWORK.user), ("Group", addons::NETWORK.group)];
    grant(
        None,
        "keelson:network-policy",
        &rules,
        if enforced { &to } else { &[] },
    )
}

/// Confines a worker's DNS process to the EndpointSlice that serves its own node, which RBAC cannot express.
pub fn dns_policy() -> [Value; 2] {
    let (name, version, group) = (
        "keelson-cluster-dns",
        "admissionregistration.k8s.io/v1",
        addons::DNS.group,
    );
    let own_name =
        "(request.operation == 'DELETE' ? oldObject : object).metadata.name == 'kube-dns-' + variables.node";
    let own_node = "request.operation == 'DELETE' || \
        object.metadata.labels['kubernetes.io/service-name'] == 'kube-dns' && object.endpoints.all(e, \
        e.nodeName == variables.node && e.hints.forNodes.map(n, n.name) == [variables.node])";
    let message = "cluster-dns may only publish the kube-dns endpoint of its own node";
    let spec = json!({
        "matchConstraints": {"resourceRules": [{
            "apiGroups": ["discovery.k8s.io"], "apiVersions": ["v1"], "resources": ["endpointslices"],
            "operations": ["CREATE", "UPDATE", "DELETE"],
        }]},
        "matchConditions": [{"name": "dns", "expression": format!("request.userInfo.username.startsWith('{group}:')")}],
        "variables": [{"name": "node", "expression": "request.userInfo.username.split(':')[2]"}],
        "validations": [{"expression": own_name, "message": message}, {"expression": own_node, "message": message}],
    });
    [
        json!({"apiVersion": version, "kind": "ValidatingAdmissionPolicy", "metadata": {"name": name}, "spec": spec}),
        json!({
            "apiVersion": version, "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": name},
            "spec": {"policyName": name, "validationActions": ["Deny"]},
        }),
    ]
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
fn grant(namespace: Option<&str>, name: &str, rules: &[Value], to: &[Subject]) -> [Value; 2] {
    let role = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": role_kind(namespace),
        "metadata": {"name": name, "namespace": namespace}, "rules": rules,
    });
    [role, binding(namespace, name, name, to)]
}

fn binding(namespace: Option<&str>, name: &str, role: &str, to: &[Subject]) -> Value {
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
