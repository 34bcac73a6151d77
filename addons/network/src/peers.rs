//! Chooses the nodes whose probes this node's agent tries. The agent of a worker cannot read other Nodes. Pure.
//!
//! Each node takes the next few by name, in a ring. So each sends and receives a fixed number of packets, and the ring
//! crosses any partition of the cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::cni::items;
use crate::plan::Member;

/// The annotation with the agent's report.
const REPORT: &str = "keelson.io/status";
const PEERS_MAX: usize = 3;

/// What stays of a Node's annotations: the addresses of its probe, while the node is ready.
pub fn trimmed_annotations(node: &Node) -> Option<BTreeMap<String, String>> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    conditions
        .iter()
        .find(|one| one.type_ == "Ready" && one.status == "True")?;
    let report = json!({"probeAddresses": addresses(node)});
    Some([(REPORT.to_owned(), report.to_string())].into())
}

/// At most one address for each family is expected.
pub fn addresses(node: &Node) -> Vec<IpAddr> {
    let report = node.annotations().get(REPORT);
    let report: Value = report
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    let listed = items(&report["probeAddresses"]).iter().take(2);
    listed
        .filter_map(|address| address.as_str()?.parse().ok())
        .collect()
}

/// Probe addresses by node name. A node writes its own report, so only addresses in its ranges count.
pub fn choose(
    own: &str,
    members: &[Member],
    reported: impl Fn(&str) -> Vec<IpAddr>,
) -> BTreeMap<String, Vec<IpAddr>> {
    let mut ring = Vec::from_iter(members.iter().filter(|member| member.name != own));
    ring.sort_by_key(|member| (member.name.as_str() < own, &member.name));
    let peers = ring.into_iter().filter_map(|member| {
        let mut addresses = reported(&member.name);
        addresses.retain(|address| member.pod_cidrs.iter().any(|range| range.contains(address)));
        (!addresses.is_empty()).then(|| (member.name.clone(), addresses))
    });
    peers.take(PEERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_the_next_nodes_that_have_a_probe_in_their_own_range() {
        let members = Vec::from_iter((1..=9).map(|number| Member {
            name: number.to_string(),
            pod_cidrs: vec![format!("10.244.{number}.0/24").parse().unwrap()],
            addresses: Vec::new(),
        }));
        let reported = |name: &str| match name {
            "8" => Vec::new(),
            "1" => vec![[192, 0, 2, 1].into()],
            _ => vec![format!("10.244.{name}.254").parse().unwrap()],
        };
        assert_eq!(
            Vec::from_iter(choose("7", &members, reported).into_keys()),
            ["2", "3", "9"]
        );
        assert!(choose("7", &members[6..7], reported).is_empty());
    }

    #[test]
    fn keeps_only_the_probe_of_a_ready_node() {
        for (ready, expected) in [("True", 1), ("Unknown", 0)] {
            let mut node: Node = serde_json::from_value(json!({
                "metadata": {"annotations": {REPORT: r#"{"probeAddresses": ["10.244.1.254", 7]}"#}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            }))
            .unwrap();
            node.metadata.annotations = trimmed_annotations(&node);
            assert_eq!(addresses(&node).len(), expected);
        }
    }
}
