//! The fields of Services and Nodes that several modules read.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, NodeAddress, Service};
use keelson_client::Informers;

/// The condition that marks a Service's addresses as ours. Only those are announced.
pub const ASSIGNED: &str = "keelson.io/AddressAssigned";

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

pub fn load_balancer_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    load_balancer_status(service)
        .iter()
        .filter_map(|entry| entry.ip.as_ref()?.parse().ok())
}

/// Starts the cache of Nodes, unless it runs already.
pub(crate) fn watch_nodes(informers: &Informers) {
    informers.get_trimmed(|node: &mut Node| node.status.iter_mut().for_each(|status| status.images = None));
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
