//! Which units have a pod, what that pod looks like, and what its mirror needs.
//!
//! The pods request no resources and declare no port that a workload could otherwise use. In particular they leave out
//! port 53, which a node-local DNS cache declares.

use super::state::Unit;
use crate::rules::pod;
use k8s_openapi::api::core::v1::{Container, ContainerPort, Pod, PodSpec, Service, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

pub(crate) const NAMESPACE: &str = "kube-system";
pub(crate) const DNS_SERVICE: &str = "kube-dns";
/// Names the unit on its pod. It is for readers; no request is routed by it.
const UNIT_ANNOTATION: &str = "keelson.io/unit";

struct Component {
    unit: &'static str,
    /// Upstream's name for the container, and for the pod before its node's.
    name: &'static str,
    /// The label `k8s-app`. The control plane has `component` and `tier` instead.
    app: Option<&'static str>,
    /// The name under which the first port is declared.
    port_name: Option<&'static str>,
    /// Each port's flag, whose value may be a port, an address or URLs, and its default.
    ports: &'static [(&'static str, u16)],
}

#[rustfmt::skip]
static COMPONENTS: [Component; 6] = [
    Component { unit: "kube-store", name: "etcd", app: None, port_name: Some("probe-port"),
        ports: &[("listen-metrics-urls", 2381), ("listen-client-urls", 2379)] },
    Component { unit: "kube-apiserver", name: "kube-apiserver", app: None, port_name: Some("probe-port"),
        ports: &[("secure-port", 6443)] },
    Component { unit: "kube-controller-manager", name: "kube-controller-manager", app: None,
        port_name: Some("probe-port"), ports: &[("secure-port", 10257)] },
    Component { unit: "kube-scheduler", name: "kube-scheduler", app: None, port_name: Some("probe-port"),
        ports: &[("secure-port", 10259)] },
    Component { unit: "kube-proxy", name: "kube-proxy", app: Some("kube-proxy"), port_name: None,
        ports: &[("metrics-bind-address", 10249), ("healthz-bind-address", 10256)] },
    Component { unit: "cluster-dns", name: "coredns", app: Some(DNS_SERVICE), port_name: Some("metrics"),
        ports: &[("metrics-port", 9153), ("port", 53)] },
];

/// A unit with its pod.
#[derive(Clone, Debug)]
pub(crate) struct StandIn {
    pub unit: Unit,
    pub pod: Pod,
    /// The ports that can be forwarded.
    pub ports: Vec<u16>,
}

/// Whether a unit can have a pod.
pub(crate) fn is_component(unit: &str) -> bool {
    COMPONENTS.iter().any(|component| component.unit == unit)
}

/// Whether an API object claims to mirror a unit's pod.
pub(crate) fn is_mirror(pod: &Pod) -> bool {
    pod::is_mirror(pod) && pod::namespace(pod) == NAMESPACE && pod::annotation(pod, UNIT_ANNOTATION).is_some()
}

/// The pod of a unit, if it has one. DNS has none while its Service has a selector, which would make it an endpoint.
pub(crate) fn of(unit: &Unit, node: &str, dns_service: Option<&Service>) -> Option<StandIn> {
    let component = COMPONENTS.iter().find(|component| component.unit == unit.name)?;
    let selects_nothing = dns_service
        .and_then(|service| service.spec.as_ref())
        .is_some_and(|spec| spec.selector.as_ref().is_none_or(BTreeMap::is_empty));
    if component.app == Some(DNS_SERVICE) && !selects_nothing {
        return None;
    }
    let port = |&(flag, default): &(&str, u16)| -> u16 {
        let given = unit.flag(flag).and_then(|value| value.rsplit(':').next());
        given.and_then(|text| text.parse().ok()).unwrap_or(default)
    };
    let ports: Vec<u16> = component.ports.iter().map(port).collect();
    let mut pod = Pod {
        metadata: metadata(component, unit, node, ports[0]),
        spec: Some(spec(component, unit, node, ports[0])),
        status: None,
    };
    let digest = Sha256::digest(serde_json::to_vec(&pod).ok()?);
    let hash = hex::encode(&digest[..16]);
    pod.metadata.uid = Some(hash.clone());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(pod::CONFIG_HASH.into(), hash);
    Some(StandIn {
        unit: unit.clone(),
        pod,
        ports,
    })
}

fn metadata(component: &Component, unit: &Unit, node: &str, port: u16) -> ObjectMeta {
    let labels = match component.app {
        Some(app) => vec![("k8s-app", app)],
        None => vec![("component", component.name), ("tier", "control-plane")],
    };
    let mut annotations: BTreeMap<String, String> = BTreeMap::from([
        (pod::CONFIG_SOURCE.to_owned(), "file".to_owned()),
        (UNIT_ANNOTATION.to_owned(), format!("{}.service", unit.name)),
    ]);
    if let Some(urls) = unit.flag("advertise-client-urls") {
        let key = "kubeadm.kubernetes.io/etcd.advertise-client-urls";
        annotations.insert(key.to_owned(), urls.to_owned());
    }
    if let Some(Ok(ip)) = unit.flag("advertise-address").map(str::parse::<std::net::IpAddr>) {
        let key = "kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint";
        annotations.insert(key.to_owned(), std::net::SocketAddr::new(ip, port).to_string());
    }
    let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
    ObjectMeta {
        name: Some(format!("{}-{node}", component.name)),
        namespace: Some(NAMESPACE.to_owned()),
        labels: Some(labels.into_iter().map(owned).collect()),
        annotations: Some(annotations),
        ..ObjectMeta::default()
    }
}

fn spec(component: &Component, unit: &Unit, node: &str, port: u16) -> PodSpec {
    let declared = component.port_name.filter(|_| port != 0).map(|name| {
        vec![ContainerPort {
            name: Some(name.to_owned()),
            container_port: port.into(),
            ..ContainerPort::default()
        }]
    });
    let tag = keelson_base::version::FULL.replace('+', "_");
    let mut command = vec![component.name.to_owned()];
    command.extend_from_slice(&unit.arguments);
    PodSpec {
        containers: vec![Container {
            name: component.name.to_owned(),
            image: Some(format!("keelson.local/{}:{tag}", unit.name)),
            image_pull_policy: Some("Never".to_owned()),
            command: Some(command),
            ports: declared,
            ..Container::default()
        }],
        node_name: Some(node.to_owned()),
        host_network: Some(true),
        priority_class_name: Some("system-node-critical".to_owned()),
        tolerations: Some(vec![Toleration {
            operator: Some("Exists".to_owned()),
            ..Toleration::default()
        }]),
        ..PodSpec::default()
    }
}

/// Whether a mirror must go: it is being deleted, or was made for another command or an earlier Node, or has no unit.
pub(crate) fn is_outdated(mirror: &Pod, wanted: Option<&Pod>, node_uid: &str) -> bool {
    let mut owners = mirror.metadata.owner_references.iter().flatten();
    pod::deletion_time(mirror).is_some()
        || !owners.any(|owner| owner.uid == node_uid)
        || wanted.map(pod::uid) != pod::annotation(mirror, pod::CONFIG_MIRROR)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use serde_json::json;

    pub(crate) fn unit(name: &str, arguments: &[&str]) -> Unit {
        Unit {
            name: name.into(),
            arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
            ..Unit::default()
        }
    }

    #[test]
    fn control_plane_pods_have_upstreams_names_labels_and_annotations() {
        let store = of(
            &unit("kube-store", &["--advertise-client-urls=https://a:2379"]),
            "n",
            None,
        )
        .unwrap();
        let shown = json!(store.pod);
        assert_eq!(shown["metadata"]["name"], "etcd-n");
        assert_eq!(
            shown["metadata"]["labels"],
            json!({"component": "etcd", "tier": "control-plane"})
        );
        assert_eq!(shown["spec"]["containers"][0]["name"], "etcd");
        let urls = pod::annotation(&store.pod, "kubeadm.kubernetes.io/etcd.advertise-client-urls");
        assert_eq!(
            (urls, store.ports.clone()),
            (Some("https://a:2379"), vec![2381, 2379])
        );

        let flags = ["--advertise-address=fd00::1", "--secure-port=443"];
        let server = of(&unit("kube-apiserver", &flags), "n", None).unwrap();
        let key = "kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint";
        assert_eq!(pod::annotation(&server.pod, key), Some("[fd00::1]:443"));
        assert!(of(&unit("ssh", &[]), "n", None).is_none());
    }

    #[test]
    fn dns_has_a_pod_only_while_its_service_selects_nothing() {
        let with = |spec: serde_json::Value| {
            let service: Service = serde_json::from_value(json!({"spec": spec})).unwrap();
            of(&unit("cluster-dns", &[]), "n", Some(&service))
        };
        assert!(of(&unit("cluster-dns", &[]), "n", None).is_none());
        assert!(with(json!({"selector": {"k8s-app": "kube-dns"}})).is_none());
        let shown = json!(with(json!({})).unwrap().pod);
        let ports = json!([{"name": "metrics", "containerPort": 9153}]);
        assert_eq!(shown["spec"]["containers"][0]["ports"], ports);
    }

    #[test]
    fn mirror_is_replaced_with_the_command_or_the_node() {
        let pod_with = |flag| of(&unit("kube-proxy", &[flag]), "n", None).unwrap().pod;
        let (first, second) = (pod_with("--v=1"), pod_with("--v=2"));
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "node"});
        let mirror: Pod = serde_json::from_value(json!({"metadata": {
            "annotations": {"kubernetes.io/config.mirror": pod::uid(&first)}, "ownerReferences": [owner],
        }}))
        .unwrap();
        assert!(!is_outdated(&mirror, Some(&first), "node"));
        assert!(is_outdated(&mirror, Some(&second), "node"));
        assert!(is_outdated(&mirror, Some(&first), "other"));
        assert!(is_outdated(&mirror, None, "node"));
    }
}
