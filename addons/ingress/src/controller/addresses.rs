//! Finds the addresses at which clients reach the proxy. Workers write the slices, so those are checked first.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, NodeStatus, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::IngressLoadBalancerIngress as Address;
use keelson_client::Event;
use kube::ResourceExt;

use crate::publish::{is_ready, slice_name};

const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// MetalLB marks the Services that it serves, under its present or its former domain.
const METALLB_MARKS: [&str; 2] = [
    "metallb.io/ip-allocated-from-pool",
    "metallb.universe.tf/ip-allocated-from-pool",
];

/// Keeps of a cached Node only its name, its addresses and its exclusion from load balancers.
pub fn trim_node(node: &mut Node) {
    let addresses = node.status.take().and_then(|status| status.addresses);
    (node.spec, node.metadata.annotations) = (None, None);
    node.labels_mut().retain(|key, _| key == EXCLUDE_LABEL);
    node.status = Some(NodeStatus {
        addresses,
        ..NodeStatus::default()
    });
}

pub fn is_unchanged(event: &Event<Node>) -> bool {
    matches!(event, Event::Modified { old,
        new } if old.status == new.status && old.metadata.labels == new.metadata.labels)
}

/// The load balancer addresses of the proxy's Service, or else those of the nodes.
pub fn addresses(
    service: Option<&Service>,
    slices: &[Arc<EndpointSlice>],
    node: impl Fn(&str) -> Option<Arc<Node>>,
) -> Vec<Address> {
    let balancer = service
        .filter(|service| is_announced(service, slices, &node))
        .and_then(|service| service.status.as_ref()?.load_balancer.as_ref()?.ingress.clone());
    let mut found: BTreeSet<_> = balancer
        .into_iter()
        .flatten()
        .map(|one| (one.ip, one.hostname))
        .collect();
    if found.is_empty() {
        let serving = slices
            .iter()
            .filter(|slice| slice.ports.iter().flatten().next().is_some());
        let nodes = serving.filter_map(|slice| node_address(slice, &node));
        found.extend(nodes.map(|(address, _)| (Some(address.to_string()), None)));
    }
    found
        .into_iter()
        .map(|(ip, hostname)| Address {
            ip,
            hostname,
            ports: None,
        })
        .collect()
}

/// MetalLB assigns an address even if it will announce it from no node, as in a cluster of only control nodes.
fn is_announced(
    service: &Service,
    slices: &[Arc<EndpointSlice>],
    node: impl Fn(&str) -> Option<Arc<Node>>,
) -> bool {
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let mut nodes = endpoints.filter_map(|endpoint| node(endpoint.node_name.as_ref()?));
    !METALLB_MARKS
        .iter()
        .any(|mark| service.annotations().contains_key(*mark))
        || nodes.any(|node| !node.labels().contains_key(EXCLUDE_LABEL))
}

/// The only address in a node's slice with the node's name, if it is ready and that Node reports it too.
pub fn node_address(
    slice: &EndpointSlice,
    node: impl Fn(&str) -> Option<Arc<Node>>,
) -> Option<(IpAddr, String)> {
    let [endpoint] = slice.endpoints.as_deref()? else {
        return None;
    };
    let [address] = &endpoint.addresses[..] else {
        return None;
    };
    let (address, name): (IpAddr, _) = (address.parse().ok()?, endpoint.node_name.as_ref()?);
    let node = node(name).filter(|_| is_ready(slice) && slice.name_any() == slice_name(name, &address))?;
    let mut reported = node.status.as_ref()?.addresses.iter().flatten();
    reported
        .any(|own| own.type_.ends_with("IP") && own.address.parse() == Ok(address))
        .then(|| (address, name.clone()))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn shows_the_nodes_while_metallb_cannot_announce_its_address() {
        let endpoints = json!([{"nodeName": "one", "addresses": ["192.0.2.1"]}]);
        let slice = json!({"metadata": {"name": "one-ipv4"}, "addressType": "IPv4", "endpoints": endpoints,
            "ports": [{"port": 80}]});
        let slices = [Arc::new(from_value(slice).unwrap())];
        for (annotation, label, expected) in [
            (METALLB_MARKS[0], EXCLUDE_LABEL, "192.0.2.1"),
            (METALLB_MARKS[0], "other", "192.0.2.200"),
            ("other", EXCLUDE_LABEL, "192.0.2.200"),
        ] {
            let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
            let mut node =
                from_value(json!({"metadata": {"labels": {label: ""}}, "status": status})).unwrap();
            trim_node(&mut node);
            let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.200"}]}});
            let service = json!({"metadata": {"annotations": {annotation: "pool"}}, "status": status});
            let found = addresses(Some(&from_value(service).unwrap()), &slices, |_| {
                Some(Arc::new(node.clone()))
            });
            assert_eq!(
                Vec::from_iter(found.into_iter().filter_map(|one| one.ip)),
                [expected]
            );
        }
    }

    #[test]
    fn only_a_single_address_of_the_slices_own_node_is_published() {
        let own = json!([{"type": "InternalIP", "address": "192.0.2.1"}, {"type": "Hostname", "address": "192.0.2.2"}]);
        let node: Arc<Node> = Arc::new(from_value(json!({"status": {"addresses": own}})).unwrap());
        let endpoint = |node: &str, addresses: &[&str]| json!({"nodeName": node, "addresses": addresses});
        let good = endpoint("one", &["192.0.2.1"]);
        let mut lost = good.clone();
        lost["conditions"] = json!({"ready": false});
        for (name, endpoints, expected) in [
            ("one-ipv4", json!([good]), vec!["192.0.2.1"]),
            ("two-ipv4", json!([good]), vec![]),
            ("one-ipv4", json!([lost]), vec![]),
            (
                "one-ipv4",
                json!([good, endpoint("one", &["203.0.113.9"])]),
                vec![],
            ),
            (
                "one-ipv4",
                json!([endpoint("one", &["192.0.2.1", "203.0.113.9"])]),
                vec![],
            ),
            ("one-ipv4", json!([endpoint("one", &["203.0.113.9"])]), vec![]),
            ("one-ipv4", json!([endpoint("one", &["192.0.2.2"])]), vec![]),
            ("gone-ipv4", json!([endpoint("gone", &["192.0.2.1"])]), vec![]),
        ] {
            let slice = json!({"metadata": {"name": name}, "addressType": "IPv4", "endpoints": endpoints,
                "ports": [{"port": 80}]});
            let found = addresses(None, &[Arc::new(from_value(slice).unwrap())], |name| {
                (name == "one").then(|| node.clone())
            });
            assert_eq!(
                Vec::from_iter(found.into_iter().filter_map(|one| one.ip)),
                expected,
                "{endpoints}"
            );
        }
    }
}
