//! Chooses a node's IP addresses from those that its kubelet or a cloud's controller manager reports.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;

/// The node's own addresses: the primary one, and then the first of the other family.
///
/// Every InternalIP precedes every ExternalIP.
pub fn host_ips(node: &Node) -> Vec<IpAddr> {
    one_per_family(of_type(node, "InternalIP").chain(of_type(node, "ExternalIP")))
}

/// The addresses that carry pod traffic between nodes: the InternalIPs of [`host_ips`], or all if it has none.
///
/// A node with a private network thus sends no pod traffic over a public one in the other family.
pub fn routing_ips(node: &Node) -> Vec<IpAddr> {
    let internal = one_per_family(of_type(node, "InternalIP"));
    if internal.is_empty() {
        host_ips(node)
    } else {
        internal
    }
}

/// The valid addresses of one type, in the reported order.
pub fn of_type<'a>(node: &'a Node, type_: &'a str) -> impl Iterator<Item = IpAddr> {
    let reported = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten());
    reported
        .filter(move |entry| entry.type_ == type_)
        .filter_map(|entry| entry.address.parse().ok())
}

fn one_per_family(mut addresses: impl Iterator<Item = IpAddr>) -> Vec<IpAddr> {
    let Some(primary) = addresses.next() else {
        return Vec::new();
    };
    let secondary = addresses.find(|other| other.is_ipv6() != primary.is_ipv6());
    std::iter::once(primary).chain(secondary).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn falls_back_to_external_addresses() {
        for (internal, external, host, routing) in [
            ("", "", "", ""),
            ("", "192.0.2.1 192.0.2.2", "192.0.2.1", "192.0.2.1"),
            (
                "nonsense",
                "2001:db8::1 192.0.2.1",
                "2001:db8::1 192.0.2.1",
                "2001:db8::1 192.0.2.1",
            ),
            ("10.0.0.1 10.0.0.2", "192.0.2.1", "10.0.0.1", "10.0.0.1"),
            ("fd00::1", "192.0.2.1", "fd00::1 192.0.2.1", "fd00::1"),
        ] {
            let listed = [
                ("Hostname", "10.9.9.9"),
                ("ExternalIP", external),
                ("InternalIP", internal),
            ];
            let entries = listed.into_iter().flat_map(|(type_, text)| {
                text.split_whitespace()
                    .map(move |address| json!({"type": type_, "address": address}))
            });
            let node = json!({"status": {"addresses": Value::from_iter(entries)}});
            let node: Node = serde_json::from_value(node).unwrap();
            let text = |ips: Vec<IpAddr>| Vec::from_iter(ips.iter().map(IpAddr::to_string)).join(" ");
            assert_eq!([text(host_ips(&node)), text(routing_ips(&node))], [host, routing]);
        }
    }
}
