//! Decides whether and where this node may announce an address. No I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_rules::node_addresses::host_ips;
use kube::ResourceExt;

use super::claim::Role;
use crate::objects::{EXCLUDE_LABEL, is_healthy};

/// `None` if this node would drop the traffic.
///
/// kubeadm excludes every control node by label, so an excluded node still serves when no other can.
pub fn role(
    own: &Node,
    nodes: &[Arc<Node>],
    service: &Service,
    slices: &[Arc<EndpointSlice>],
    address: IpAddr,
) -> Option<Role> {
    let local = service.spec.as_ref()?.external_traffic_policy.as_deref() == Some("Local");
    let family = if address.is_ipv6() { "IPv6" } else { "IPv4" };
    let (mut ready, mut serving) = (BTreeSet::new(), BTreeSet::new());
    let slices = slices
        .iter()
        .filter(|slice| local && slice.address_type == family);
    for endpoint in slices.flat_map(|slice| slice.endpoints.iter().flatten()) {
        match endpoint
            .conditions
            .as_ref()
            .map(|state| (state.ready, state.serving))
        {
            Some((Some(false), Some(true))) => _ = serving.insert(&endpoint.node_name),
            Some((Some(false), _)) => {}
            _ => _ = ready.insert(&endpoint.node_name),
        }
    }
    let hosts = if ready.is_empty() { serving } else { ready };
    let can_serve = |node: &Node| !local || hosts.contains(&node.metadata.name);
    let fitness = |node: &Node| (is_healthy(node), !node.labels().contains_key(EXCLUDE_LABEL));
    let own_fitness = fitness(own);
    let better_exists = nodes
        .iter()
        .any(|node| can_serve(node) && fitness(node) > own_fitness);
    can_serve(own).then_some(if better_exists {
        Role::Reserve
    } else {
        Role::Preferred
    })
}

/// The index of the interface in the address's subnet, or else of the one with the node's address.
/// `None` if the host itself has the address.
pub fn interface(own: &Node, subnets: &[(IpNet, u32)], address: IpAddr) -> Option<u32> {
    let with = |ip| subnets.iter().find(|(subnet, _)| subnet.addr() == ip);
    let containing = subnets.iter().filter(|(subnet, _)| subnet.contains(&address));
    let found = containing
        .max_by_key(|(subnet, _)| subnet.prefix_len())
        .or_else(|| host_ips(own).into_iter().find_map(with));
    found.filter(|_| with(address).is_none()).map(|(_, index)| *index)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::Role::*;
    use super::*;

    #[test]
    fn roles_follow_traffic_policy_health_and_exclusion() {
        let nodes = [
            ("worker", "other", "True"),
            ("control", EXCLUDE_LABEL, "True"),
            ("failed", "other", "False"),
        ];
        let nodes = nodes.map(|(name, label, ready)| {
            let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
            Arc::new(
                from_value(json!({"metadata": {"name": name, "labels": {label: ""}}, "status": status}))
                    .unwrap(),
            )
        });
        let roles = |policy: &str, endpoints: Value| {
            let service = from_value(json!({"spec": {"externalTrafficPolicy": policy}})).unwrap();
            let slices = [Arc::new(
                from_value(json!({"addressType": "IPv4", "endpoints": endpoints})).unwrap(),
            )];
            nodes
                .each_ref()
                .map(|own: &Arc<Node>| role(own, &nodes, &service, &slices, [192, 0, 2, 1].into()))
        };
        let on = |node: &str, ready: bool| json!({"nodeName": node, "conditions": {"ready": ready, "serving": true}});
        assert_eq!(
            roles("Cluster", json!([])),
            [Some(Preferred), Some(Reserve), Some(Reserve)]
        );
        assert_eq!(roles("Local", json!([])), [None; 3]);
        assert_eq!(
            roles("Local", json!([on("worker", false), on("control", true)])),
            [None, Some(Preferred), None]
        );
        assert_eq!(
            roles("Local", json!([on("worker", false)])),
            [Some(Preferred), None, None]
        );
    }
}
