//! Names, the CNI configuration and the masquerading rules. Pure.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use serde_json::{Value, json};

use crate::plan::{Desired, ingress_address};

/// The CNI network list's file.
pub const CONF_FILE: &str = "10-keelson.conflist";
/// The network's name, which is also host-local's directory.
pub const NETWORK: &str = "keelson";
/// The bridge that pods are on.
pub const BRIDGE: &str = "cni0";
/// The VXLAN device.
pub const VXLAN: &str = "keelson.vxlan";
/// The nftables table.
pub const TABLE: &str = "keelson-network";
/// The protocol number that marks our routes (`/etc/iproute2/rt_protos` leaves this free).
pub const PROTOCOL: u8 = 75;
/// Linux's default port, which Flannel also uses. IANA's 4789 stays free for other tunnels.
pub(crate) const VXLAN_PORT: u16 = 8472;
pub(crate) const VXLAN_ID: u32 = 75;
pub(crate) const WIREGUARD: &str = "keelson.wg";
/// WireGuard's usual port stays free for the host's own VPN.
pub(crate) const WIREGUARD_PORT: u16 = 8473;
pub(crate) const KUBELET_PORT: u16 = 10250;
/// The start of a path probe's payload. It is not a valid VXLAN header.
pub(crate) const PROBE_MAGIC: u32 = u32::from_be_bytes(*b"PATH");

/// The CNI network list: bridge with hairpin, host-local addresses from the node's CIDR, host ports.
pub fn cni_conf(desired: &Desired) -> String {
    let cidrs = || desired.pod_cidrs.iter();
    let ranges: Vec<_> = cidrs().copied().map(range_set).collect();
    let default_route =
        |cidr: &IpNet| json!({"dst": if cidr.addr().is_ipv6() { "::/0" } else { "0.0.0.0/0" }});
    let routes: Vec<_> = cidrs().map(default_route).collect();
    let list = json!({
        "cniVersion": "0.4.0",
        "name": NETWORK,
        "plugins": [
            {
                "type": "bridge",
                "bridge": BRIDGE,
                "isGateway": true,
                "hairpinMode": true,
                "mtu": desired.mtu,
                "ipam": {
                    "type": "host-local",
                    "ranges": ranges,
                    "routes": routes,
                },
            },
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ],
    });
    format!("{list:#}\n")
}

/// host-local's range for pods, which leaves out the ingress's address.
fn range_set(cidr: IpNet) -> Value {
    let mut range = json!({"subnet": cidr.to_string()});
    if let Some(IpAddr::V6(reserved)) = ingress_address(cidr) {
        range["rangeEnd"] = Ipv6Addr::from_bits(reserved.to_bits() - 1).to_string().into();
    }
    json!([range])
}

/// nftables' name for the family of an address.
pub fn keyword(ip: IpAddr) -> &'static str {
    if ip.is_ipv6() { "ip6" } else { "ip" }
}

/// A transaction that masquerades traffic from `pod_cidr` to destinations outside the cluster.
pub fn masquerade(pod_cidr: IpNet, cluster_cidrs: &[IpNet]) -> String {
    let ip = keyword(pod_cidr.addr());
    let multicast = if pod_cidr.addr().is_ipv6() {
        "ff00::/8"
    } else {
        "224.0.0.0/4"
    };
    let cluster = cluster_cidrs.iter().filter(|cidr| keyword(cidr.addr()) == ip);
    let outside: Vec<_> = cluster
        .map(|cidr| format!("{ip} daddr != {}", cidr.trunc()))
        .collect();
    let outside = outside.join(" ");
    format!(
        "table {ip} {TABLE}\ndelete table {ip} {TABLE}\ntable {ip} {TABLE} {{\n\
         \tcomment \"masquerades pod traffic that leaves the cluster\"\n\
         \tchain postrouting {{\n\
         \t\ttype nat hook postrouting priority srcnat; policy accept;\n\
         \t\t{ip} saddr {pod_cidr} {outside} {ip} daddr != {multicast} masquerade\n\
         \t}}\n}}\n"
    )
}

/// Chains to append to [`masquerade`]. They fit TCP segments to the routes between nodes, which needs no ICMP. They
/// also drop the probes that pods send, and those that the prober has already seen. Last, they drop VXLAN frames that
/// a pod sends to a node, directly or through a Service, because the packet inside could have any source.
pub(crate) fn path_rules(pod_cidr: IpNet, cluster_cidrs: &[IpNet]) -> String {
    let ip = keyword(pod_cidr.addr());
    let cluster = cluster_cidrs.iter().filter(|cidr| keyword(cidr.addr()) == ip);
    let cluster = Vec::from_iter(cluster.map(|cidr| cidr.trunc().to_string())).join(", ");
    let probe = format!("udp dport {VXLAN_PORT} @th,64,32 {PROBE_MAGIC:#x}");
    let frame = format!("udp dport {VXLAN_PORT} @th,96,24 {VXLAN_ID}");
    let [to_others, from_others] = ["daddr", "saddr"].map(|side| {
        format!("{ip} {side} {{ {cluster} }} {ip} {side} != {pod_cidr} tcp option maxseg size set rt mtu")
    });
    format!(
        r#"table {ip} {TABLE} {{
  chain segment-size {{
    type filter hook forward priority mangle; policy accept;
    tcp flags & syn == syn {to_others}
    tcp flags & syn == syn {from_others}
  }}
  chain probes-in {{
    type filter hook prerouting priority raw; policy accept;
    {probe} iifname "{BRIDGE}" drop
    {probe} fib daddr type local drop
  }}
  chain probes-out {{
    type filter hook output priority raw; policy accept;
    {probe} notrack
  }}
  chain frames-in {{
    type filter hook input priority filter; policy accept;
    {frame} iifname "{BRIDGE}" drop
    {frame} {ip} daddr {pod_cidr} drop
    {frame} ct status dnat drop
  }}
  chain frames-through {{
    type filter hook forward priority filter; policy accept;
    {frame} {ip} daddr != {{ {cluster} }} iifname "{BRIDGE}" drop
    {frame} {ip} daddr != {{ {cluster} }} ct status dnat drop
  }}
}}
"#
    )
}

/// A transaction that deletes the masquerading tables if they exist.
pub fn nft_delete() -> String {
    ["ip", "ip6"]
        .map(|ip| format!("table {ip} {TABLE}\ndelete table {ip} {TABLE}\n"))
        .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_conf_is_json_with_the_nodes_cidr() {
        let desired = Desired {
            pod_cidrs: vec!["10.244.0.0/24".parse().unwrap()],
            mtu: 1450,
            routes: [].into(),
            tunnel: None,
        };
        let conf: Value = serde_json::from_str(&cni_conf(&desired)).unwrap();
        assert_eq!(
            conf["plugins"][0]["ipam"]["ranges"][0][0]["subnet"],
            "10.244.0.0/24"
        );
        assert_eq!(conf["plugins"][1]["type"], "portmap");
    }

    #[test]
    fn pod_addresses_end_before_the_ingress_address() {
        for (cidr, ingress, end) in [
            ("10.244.1.0/24", Some("10.244.1.255"), None),
            ("10.244.1.0/31", None, None),
            (
                "fd00::/64",
                Some("fd00::ffff:ffff:ffff:fff0"),
                Some("fd00::ffff:ffff:ffff:ffef"),
            ),
            ("fd00::/124", None, None),
        ] {
            let cidr: IpNet = cidr.parse().unwrap();
            assert_eq!(ingress_address(cidr).map(|ip| ip.to_string()).as_deref(), ingress);
            assert_eq!(range_set(cidr)[0]["rangeEnd"].as_str(), end);
        }
    }
}
