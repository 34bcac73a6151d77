//! The objects that run cluster-dns as pods under another pod network, whose policies can select only pods.

use serde_json::{Value, json};

use crate::model::cluster::Cluster;
use crate::model::configuration::with_extra_args;
use crate::model::settings::nth_address;

/// The name of the Deployment, its ServiceAccount and its roles.
pub const NAME: &str = "keelson-dns";
/// Each node builds it from its own program, so a pod can start on a node of any release that has the label.
pub const IMAGE: &str = "keelson.local/cluster-dns:node";
/// On a Node, the release whose image it has. On the pods, an annotation with the release that they were started for.
pub const RELEASE_KEY: &str = "keelson.io/dns-image";

const NAMESPACE: &str = "kube-system";
const RBAC: &str = "rbac.authorization.k8s.io";
/// The flags in `dns.extraArgs` that concern only the server on the node.
const NODE_FLAGS: [&str; 7] = [
    "kubeconfig",
    "listen-address",
    "metrics-port",
    "no-publish",
    "node-ip",
    "node-name",
    "port",
];

/// Whether the cluster has Keelson's DNS and another pod network.
pub fn apply_to(cluster: &Cluster) -> bool {
    cluster.keelson.network.disabled && !cluster.config.dns.disabled
}

/// This build's release, as a label value.
pub fn release() -> String {
    env!("CARGO_PKG_VERSION").replace('+', "_")
}

/// The selector of the `kube-dns` Service.
pub fn selector() -> Value {
    json!({"k8s-app": "kube-dns"})
}

/// The pods' ServiceAccount, which can only read.
pub fn rights() -> Vec<Value> {
    let cluster_rules = json!([
        {"apiGroups": [""], "resources": ["services", "namespaces"], "verbs": ["list", "watch"]},
        {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"]},
    ]);
    let rules = json!([{
        "apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["kube-dns"],
        "verbs": ["get", "list", "watch"],
    }]);
    let account = json!({"name": NAME, "namespace": NAMESPACE});
    let mut all = vec![json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": account})];
    for (kind, metadata, rules) in [
        ("ClusterRole", json!({"name": NAME}), cluster_rules),
        ("Role", account, rules),
    ] {
        let version = format!("{RBAC}/v1");
        all.push(json!({"apiVersion": version, "kind": kind, "metadata": metadata, "rules": rules}));
        all.push(json!({
            "apiVersion": version, "kind": format!("{kind}Binding"), "metadata": metadata,
            "roleRef": {"apiGroup": RBAC, "kind": kind, "name": NAME},
            "subjects": [{"kind": "ServiceAccount", "name": NAME, "namespace": NAMESPACE}],
        }));
    }
    all
}

pub fn deployment(cluster: &Cluster) -> anyhow::Result<Value> {
    let labels = json!({"k8s-app": "kube-dns", "app.kubernetes.io/name": NAME});
    let has_image = json!({"matchExpressions": [{"key": RELEASE_KEY, "operator": "Exists"}]});
    let required =
        json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [has_image]}});
    // Nodes that lack the image count too, or the first one to import it would get both pods.
    let spread = json!({
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": labels}, "matchLabelKeys": ["pod-template-hash"],
        "nodeAffinityPolicy": "Ignore", "nodeTaintsPolicy": "Honor",
    });
    let pod = json!({
        "serviceAccountName": NAME,
        "priorityClassName": "system-cluster-critical",
        "dnsPolicy": "Default",
        "enableServiceLinks": false,
        "affinity": {"nodeAffinity": required},
        "topologySpreadConstraints": [spread],
        "tolerations": [
            {"key": "CriticalAddonsOnly", "operator": "Exists"},
            {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"},
        ],
        "securityContext": {
            "runAsNonRoot": true, "runAsUser": 65532, "runAsGroup": 65532,
            "seccompProfile": {"type": "RuntimeDefault"},
            "sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "53"}],
        },
        "containers": [container()],
    });
    let mut deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": labels},
        "spec": {
            "replicas": 2,
            "selector": {"matchLabels": labels},
            "strategy": {"rollingUpdate": {"maxUnavailable": 1}},
            "template": {"metadata": {"labels": labels, "annotations": {RELEASE_KEY: release()}}, "spec": pod},
        },
    });
    configure(&mut deployment, cluster)?;
    Ok(deployment)
}

fn container() -> Value {
    json!({
        "name": "dns", "image": IMAGE, "imagePullPolicy": "Never",
        "ports": [
            {"name": "dns", "containerPort": 53, "protocol": "UDP"},
            {"name": "dns-tcp", "containerPort": 53, "protocol": "TCP"},
            {"name": "metrics", "containerPort": 9153, "protocol": "TCP"},
        ],
        "resources": {"requests": {"cpu": "100m", "memory": "30Mi"}, "limits": {"memory": "170Mi"}},
        "readinessProbe": {"httpGet": {"path": "/readyz", "port": 9153}, "periodSeconds": 2, "timeoutSeconds": 2},
        "livenessProbe": {"httpGet": {"path": "/livez", "port": 9153}, "timeoutSeconds": 5, "failureThreshold": 5},
        // It answers until the proxies have dropped its endpoint.
        "lifecycle": {"preStop": {"sleep": {"seconds": 5}}},
        "securityContext": {
            "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]},
        },
    })
}

/// Sets what follows from the cluster's settings: the first container's flags, and the volume of `--resolv-conf`.
pub fn configure(deployment: &mut Value, cluster: &Cluster) -> anyhow::Result<()> {
    const VOLUME: &str = "resolv-conf";
    const MOUNT: &str = "/etc/upstream-resolv.conf";
    let has_ipv6 = cluster.service_cidr().contains(':') || cluster.pod_cidr().contains(':');
    let flags = vec![
        "--no-publish".to_owned(),
        format!("--node-ip={}", if has_ipv6 { "::" } else { "0.0.0.0" }),
        format!("--cluster-dns={}", nth_address(cluster.service_cidr(), 10)?),
        format!("--cluster-domain={}", cluster.dns_domain()),
        format!("--cluster-cidr={}", cluster.pod_cidr()),
        // Queries from the hosts' network come from the addresses of all nodes, which may be public.
        "--allow-from=0.0.0.0/0,::/0".to_owned(),
    ];
    let (mut extra, mut file) = (cluster.keelson.dns.extra_args.clone(), None);
    extra.retain(|arg| !NODE_FLAGS.contains(&arg.name.as_str()));
    for arg in extra.iter_mut().filter(|arg| arg.name == VOLUME) {
        file = Some(std::mem::replace(&mut arg.value, MOUNT.to_owned()));
    }
    let pod = &mut deployment["spec"]["template"]["spec"];
    pod["containers"][0]["args"] = json!(with_extra_args(flags, &extra));
    let mount = json!({"name": VOLUME, "mountPath": MOUNT, "readOnly": true});
    set_item(
        &mut pod["containers"][0],
        "volumeMounts",
        VOLUME,
        file.is_some().then_some(mount),
    );
    let volume = file.map(|path| json!({"name": VOLUME, "hostPath": {"path": path, "type": "File"}}));
    set_item(pod, "volumes", VOLUME, volume);
    Ok(())
}

/// Replaces or removes the named item of a list, and keeps the others.
fn set_item(object: &mut Value, list: &str, name: &str, item: Option<Value>) {
    let mut items = object[list].as_array().cloned().unwrap_or_default();
    let before = items.len();
    items.retain(|old| old["name"] != name);
    items.extend(item);
    if before > 0 || !items.is_empty() {
        object[list] = items.into();
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::Deployment;

    use super::*;

    #[test]
    fn pods_get_the_dns_settings_that_do_not_belong_to_a_node() {
        let mut cluster = Cluster::default();
        let plain = deployment(&cluster).unwrap();
        let mut found = json!(serde_json::from_value::<Deployment>(plain.clone()).unwrap());
        assert_eq!(found, plain);
        cluster.keelson.dns.extra_args = serde_json::from_value(json!([
            {"name": "allow-from", "value": "10.0.0.0/8"},
            {"name": "listen-address", "value": "192.0.2.1:53"},
            {"name": "resolv-conf", "value": "/etc/other.conf"},
        ]))
        .unwrap();
        configure(&mut found, &cluster).unwrap();
        let pod = &found["spec"]["template"]["spec"];
        let flags = pod["containers"][0]["args"].to_string();
        assert!(
            flags.contains("--allow-from=10.0.0.0/8") && !flags.contains("::/0"),
            "{flags}"
        );
        assert!(!flags.contains("listen-address"), "{flags}");
        assert_eq!(pod["volumes"][0]["hostPath"]["path"], "/etc/other.conf");
        configure(&mut found, &Cluster::default()).unwrap();
        assert_eq!(found["spec"]["template"]["spec"]["volumes"], json!([]));
    }

    #[test]
    fn only_another_network_with_keelsons_dns_has_pods() {
        let mut cluster = Cluster::default();
        assert!(!apply_to(&cluster));
        cluster.keelson.network.disabled = true;
        assert!(apply_to(&cluster));
        cluster.config.dns.disabled = true;
        assert!(!apply_to(&cluster));
    }
}
