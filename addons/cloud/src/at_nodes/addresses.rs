//! Chooses the nodes' addresses that a Service's status lists. No I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;

use crate::objects::{EXCLUDE_LABEL, EXTERNAL_IP_ANNOTATION, is_healthy, node_ips};

/// The addresses of one family in a status.
const ADDRESSES_MAX: usize = 16;

/// For each family, the addresses of the best kind of node that can serve: external ones before internal ones, and
/// then those of nodes without the excluding label, which kubeadm puts on every control node.
pub(super) fn plan(
    service: &Service,
    nodes: &[Arc<Node>],
    slices: &[Arc<EndpointSlice>],
    refusing: &BTreeSet<&str>,
) -> Vec<IpAddr> {
    let Some(spec) = &service.spec else {
        return Vec::new();
    };
    let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
    let mut listed = Vec::new();
    for family in spec.ip_families.iter().flatten() {
        let of_family = slices.iter().filter(|slice| slice.address_type == *family);
        let hosts: BTreeSet<&str> = of_family
            .flat_map(|slice| slice.endpoints.iter().flatten())
            .filter(|endpoint| endpoint.conditions.as_ref().and_then(|state| state.ready) != Some(false))
            .filter_map(|endpoint| endpoint.node_name.as_deref())
            .collect();
        let mut ranked = BTreeSet::<((bool, bool), IpAddr)>::new();
        for node in nodes {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            if is_healthy(node) && !refusing.contains(name) && (!is_local || hosts.contains(name)) {
                let is_excluded = node.labels().contains_key(EXCLUDE_LABEL);
                let found = address(node, family == "IPv6");
                ranked.extend(found.map(|(is_internal, ip)| ((is_internal, is_excluded), ip)));
            }
        }
        let best = ranked.first().map(|(rank, _)| *rank);
        let of_best = ranked.iter().take_while(|(rank, _)| Some(*rank) == best);
        listed.extend(of_best.take(ADDRESSES_MAX).map(|(_, ip)| *ip));
    }
    listed
}

/// Whether two versions of a Node can lead to different plans.
pub(super) fn differ(old: &Node, new: &Node) -> bool {
    let inputs = |node: &Node| {
        let addresses = [false, true].map(|is_ipv6| address(node, is_ipv6));
        (
            is_healthy(node),
            node.labels().contains_key(EXCLUDE_LABEL),
            addresses,
        )
    };
    inputs(old) != inputs(new)
}

/// Whether the node's best address of a family is only an internal one, and that address.
fn address(node: &Node, is_ipv6: bool) -> Option<(bool, IpAddr)> {
    let annotation = node
        .annotations()
        .get(EXTERNAL_IP_ANNOTATION)
        .map_or("", String::as_str);
    let annotated = annotation
        .split(',')
        .filter_map(|text| text.trim().parse::<IpAddr>().ok());
    let external = annotated
        .chain(node_ips(node, "ExternalIP"))
        .map(|ip| (false, ip));
    let internal = node_ips(node, "InternalIP").map(|ip| (true, ip));
    // The API server refuses IPv4 addresses in IPv6 form.
    external
        .chain(internal)
        .find(|(_, ip)| ip.is_ipv6() == is_ipv6 && ip.to_canonical() == *ip)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn node(name: &str, ready: &str, internal: &[&str], mut metadata: Value) -> Arc<Node> {
        metadata["name"] = name.into();
        let addresses = Value::from_iter(
            internal
                .iter()
                .map(|ip| json!({"type": "InternalIP", "address": ip})),
        );
        let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": ready}]});
        Arc::new(from_value(json!({"metadata": metadata, "status": status})).unwrap())
    }

    /// The Service has a ready pod on `control`, and one that is not ready on `worker`.
    fn listed(policy: &str, nodes: &[Arc<Node>], refusing: &[&str]) -> String {
        let spec = json!({"externalTrafficPolicy": policy, "ipFamilies": ["IPv4", "IPv6"]});
        let endpoints =
            json!([{"nodeName": "control"}, {"nodeName": "worker", "conditions": {"ready": false}}]);
        let slices = [Arc::new(
            from_value(json!({"addressType": "IPv4", "endpoints": endpoints})).unwrap(),
        )];
        let service = from_value(json!({"spec": spec})).unwrap();
        format!(
            "{:?}",
            plan(&service, nodes, &slices, &refusing.iter().copied().collect())
        )
    }

    #[test]
    fn lists_the_best_nodes_that_can_serve() {
        let mut nodes = vec![
            node(
                "control",
                "True",
                &["10.0.0.1"],
                json!({"labels": {EXCLUDE_LABEL: ""}}),
            ),
            node("worker", "True", &["10.0.0.2", "fd00::2"], json!({})),
            node("failed", "False", &["10.0.0.3"], json!({})),
        ];
        assert_eq!(listed("Cluster", &nodes, &[]), "[10.0.0.2, fd00::2]");
        assert_eq!(listed("Cluster", &nodes, &["worker"]), "[10.0.0.1]");
        assert_eq!(listed("Local", &nodes, &[]), "[10.0.0.1]");
        assert_eq!(listed("Local", &nodes, &["control"]), "[]");
        let public = json!({"annotations": {EXTERNAL_IP_ANNOTATION: "203.0.113.4"}});
        nodes.push(node("public", "True", &["10.0.0.4"], public));
        assert_eq!(listed("Cluster", &nodes, &[]), "[203.0.113.4, fd00::2]");
    }

    #[test]
    fn ignores_changes_of_a_node_that_no_plan_reads() {
        let old = node("n", "True", &["10.0.0.1"], json!({}));
        for (ready, ip, metadata, expected) in [
            ("True", "10.0.0.1", json!({"labels": {"zone": "a"}}), false),
            ("False", "10.0.0.1", json!({}), true),
            ("True", "10.0.0.2", json!({}), true),
            ("True", "10.0.0.1", json!({"labels": {EXCLUDE_LABEL: ""}}), true),
        ] {
            assert_eq!(differ(&old, &node("n", ready, &[ip], metadata)), expected);
        }
    }

    #[test]
    fn limits_the_addresses() {
        let nodes = Vec::from_iter((1..99).map(|n| node("n", "True", &[&format!("10.0.0.{n}")], json!({}))));
        assert_eq!(listed("Cluster", &nodes, &[]).split(',').count(), ADDRESSES_MAX);
    }
}
