//! The fields of Services and Nodes that several modules read.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, NodeAddress, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::{Informer, Informers, Key};
use kube::ResourceExt;

/// The condition that marks a Service's addresses as ours. Only those are announced.
pub const ASSIGNED: &str = "keelson.io/AddressAssigned";
/// The label that names a slice's Service, and the index of slices by that Service's key.
pub(crate) const SERVICE_LABEL: &str = "kubernetes.io/service-name";
pub(crate) const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
pub(crate) const EXTERNAL_IP_ANNOTATION: &str = "keelson.io/external-ip";

pub fn is_assigned(service: &Service) -> bool {
    let mut conditions = service
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == ASSIGNED)
}

pub fn load_balancer_status(service: &Service) -> &[LoadBalancerIngress] {
    service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref()?.ingress.as_deref())
        .unwrap_or_default()
}

/// Without those of a proxy, which may be nodes' addresses and must never be kept as a pool's or announced.
pub fn load_balancer_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    load_balancer_status(service)
        .iter()
        .filter(|entry| entry.ip_mode.as_deref() != Some("Proxy"))
        .filter_map(|entry| entry.ip.as_ref()?.parse().ok())
}

/// Starts the cache of Nodes, unless it runs already.
pub(crate) fn watch_nodes(informers: &Informers) {
    informers.get_trimmed(|node: &mut Node| node.status.iter_mut().for_each(|status| status.images = None));
}

/// Starts the cache of EndpointSlices, unless it runs already.
pub(crate) fn watch_slices(informers: &Informers) -> Informer<EndpointSlice> {
    let slices = informers.get_trimmed(|slice: &mut EndpointSlice| {
        for endpoint in slice.endpoints.iter_mut().flatten() {
            (endpoint.addresses, endpoint.target_ref) = (Vec::new(), None);
        }
    });
    slices.add_index(SERVICE_LABEL, |slice| {
        let service = slice.namespace().zip(slice.labels().get(SERVICE_LABEL));
        Vec::from_iter(service.map(|(namespace, name)| Key::new(&namespace, name).to_string()))
    });
    slices
}

pub(crate) fn is_healthy(node: &Node) -> bool {
    node_condition(node, "Ready") && !node_condition(node, "NetworkUnavailable")
}

pub fn node_addresses(node: &Node) -> &[NodeAddress] {
    node.status
        .as_ref()
        .and_then(|status| status.addresses.as_deref())
        .unwrap_or_default()
}

pub fn node_ips<'a>(node: &'a Node, type_: &'a str) -> impl Iterator<Item = IpAddr> {
    keelson_rules::node_addresses::of_type(node, type_)
}

/// The first address of each family. A kubelet can list any number of addresses, true or not.
pub fn primary_ips(node: &Node, type_: &str) -> Vec<IpAddr> {
    let first = |is_ipv6| node_ips(node, type_).find(|ip| ip.is_ipv6() == is_ipv6);
    [false, true].into_iter().filter_map(first).collect()
}

pub fn node_condition(node: &Node, type_: &str) -> bool {
    let mut conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == type_ && condition.status == "True")
}
