//! Chooses a pod's addresses, and finds sandboxes and networks that still use an earlier pod range of the node. Pure.

use crate::rules::runtime::state::{self, SandboxSeen};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use serde_json::Value;
use std::net::IpAddr;

/// The CNI network of `keelson-network`. Others may manage addresses without regard to the Node's ranges.
const OWN_NETWORK: &str = "keelson";

/// The node's `spec.podCIDRs`.
pub(crate) fn ranges(node: &Node) -> &[String] {
    node.spec
        .as_ref()
        .and_then(|spec| spec.pod_cidrs.as_deref())
        .unwrap_or_default()
}

fn parsed_ranges(node: &Node) -> Vec<IpNet> {
    let parsed = ranges(node)
        .iter()
        .filter_map(|range| range.parse::<IpNet>().ok());
    parsed.map(|range| range.trunc()).collect()
}

/// The first address of each family, starting with the node's primary one. The API server accepts no more.
pub(crate) fn pod_ips(of_sandbox: &[String], of_node: &[String]) -> Vec<String> {
    let is_ipv6_first = of_node.first().is_some_and(|ip| ip.contains(':'));
    let first = |is_ipv6| {
        let mut valid = of_sandbox.iter().filter_map(|ip| ip.parse::<IpAddr>().ok());
        valid.find(|ip| ip.is_ipv6() == is_ipv6).map(|ip| ip.to_string())
    };
    [is_ipv6_first, !is_ipv6_first]
        .into_iter()
        .filter_map(first)
        .collect()
}

/// Whether a sandbox needs an address from the Node's current ranges. `loaded` is containerd's `cniconfig`.
///
/// A network with its own address management ignores the ranges, so sandboxes on another or unknown network stay.
pub(crate) fn is_outdated(sandbox: &SandboxSeen, node: &Node, loaded: &Value) -> bool {
    own_network(loaded).is_some() && predates_ranges(sandbox, node)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn own_network(loaded: &Value) -> Option<&Value> {
    items(&loaded["Networks"]).find(|network| network["Config"]["Name"] == OWN_NETWORK)
}

/// Whether a sandbox is older than the Node object and has an address outside its ranges.
pub(crate) fn predates_ranges(sandbox: &SandboxSeen, node: &Node) -> bool {
    let registered = node.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let ranges = parsed_ranges(node);
    let is_outside = |ip: IpAddr| {
        let mut family = ranges
            .iter()
            .filter(|range| range.addr().is_ipv4() == ip.is_ipv4())
            .peekable();
        family.peek().is_some() && !family.any(|range| range.contains(&ip))
    };
    let is_older = state::nanos(sandbox.created_at)
        .zip(registered)
        .is_some_and(|(own, node)| own < node);
    is_older
        && sandbox
            .ips
            .iter()
            .filter_map(|ip| ip.parse().ok())
            .any(is_outside)
}

/// A range from which the pod network would assign addresses although the Node does not have it.
///
/// `loaded` is containerd's `cniconfig`. The network's file outlives the Node object, and its service may be late.
pub(crate) fn stale_network_range(loaded: &Value, node: &Node) -> Option<IpNet> {
    let own = own_network(loaded)?;
    let list: Value = serde_json::from_str(own["Config"]["Source"].as_str()?).ok()?;
    let assigned = parsed_ranges(node);
    items(&list["plugins"])
        .flat_map(|plugin| items(&plugin["ipam"]["ranges"]))
        .filter_map(|set| set[0]["subnet"].as_str()?.parse::<IpNet>().ok())
        .find(|range| !assigned.contains(&range.trunc()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_has_one_address_per_family_in_the_order_of_the_node() {
        let sandbox = ["10.0.0.1", "10.0.0.2", "", "FD00:0::1", "fd00::2"].map(String::from);
        assert_eq!(pod_ips(&sandbox, &["192.0.2.1".into()]), ["10.0.0.1", "fd00::1"]);
        assert_eq!(
            pod_ips(&sandbox, &["2001:db8::1".into()]),
            ["fd00::1", "10.0.0.1"]
        );
        assert_eq!(pod_ips(&sandbox[..2], &["2001:db8::1".into()]), ["10.0.0.1"]);
    }

    #[test]
    fn reports_only_our_network_with_a_range_that_the_node_lacks() {
        let ipam = serde_json::json!({"ranges": [[{"subnet": "10.0.1.0/24"}], [{"subnet": "fd01::/64"}]]});
        let source = serde_json::json!({"plugins": [{"type": "portmap"}, {"ipam": ipam}]}).to_string();
        for (network, ranges, expected) in [
            ("keelson", &["fd01::/64", "10.0.1.0/24"][..], None),
            ("keelson", &["10.0.2.0/24", "fd01::/64"], Some("10.0.1.0/24")),
            ("keelson", &["10.0.1.0/24"], Some("fd01::/64")),
            ("keelson", &[], Some("10.0.1.0/24")),
            ("other", &["10.0.2.0/24"], None),
        ] {
            let loaded = serde_json::json!({"Networks": [{"Config": {"Name": network, "Source": source}}]});
            let node = serde_json::from_value(serde_json::json!({"spec": {"podCIDRs": ranges}})).unwrap();
            let stale = stale_network_range(&loaded, &node).map(|range| range.to_string());
            assert_eq!(stale.as_deref(), expected, "{network} with {ranges:?}");
        }
        assert_eq!(stale_network_range(&Value::Null, &Node::default()), None);
    }

    #[test]
    fn only_older_sandboxes_outside_the_range_of_our_network_are_outdated() {
        let loaded = |name| serde_json::json!({"Networks": [{"Config": {"Name": name}}]});
        let metadata = serde_json::json!({"creationTimestamp": "1970-01-01T00:01:00Z"});
        for (ranges, created_s, ip, expected) in [
            (&["10.0.2.0/24"][..], 59, "10.0.1.5", true),
            (&["10.0.2.0/24"], 59, "10.0.2.5", false),
            (&["10.0.2.0/24"], 60, "10.0.1.5", false),
            (&["10.0.2.0/24"], 59, "fd00::5", false),
            (&["10.0.2.0/24", "fd01::/64"], 59, "fd00::5", true),
            (&[], 59, "10.0.1.5", false),
        ] {
            let node = serde_json::json!({"metadata": metadata, "spec": {"podCIDRs": ranges}});
            let sandbox = SandboxSeen {
                id: "s".into(),
                attempt: 0,
                ready: true,
                created_at: created_s * 1_000_000_000,
                ips: vec![ip.into()],
                runtime_handler: String::new(),
            };
            let node = serde_json::from_value(node).unwrap();
            assert_eq!(
                is_outdated(&sandbox, &node, &loaded("keelson")),
                expected,
                "{ip} in {ranges:?}"
            );
            assert!(!is_outdated(&sandbox, &node, &loaded("cilium")));
            assert!(!is_outdated(&sandbox, &node, &Value::Null));
        }
    }
}
