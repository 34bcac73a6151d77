//! Renders the nftables rules that keep encrypted ranges off every other interface. Pure.

use ipnet::IpNet;

use super::files::Record;
use crate::render::{KUBELET_PORT, WIREGUARD, keyword};

pub const TABLE: &str = "keelson-encryption";

/// Peers accept only sources in this node's pod ranges. So new connections from other addresses are masqueraded, and
/// the host's earlier ones are reset instead of left to time out. A node's own address is accepted from the tunnel only
/// in the replies of its kubelet.
pub fn table(record: &Record, cluster_cidrs: &[IpNet]) -> String {
    let closed = Vec::from_iter(record.closed.iter().copied());
    let (arrives, leaves) = (
        format!("iifname \"{WIREGUARD}\""),
        format!("oifname \"{WIREGUARD}\""),
    );
    let from_pods = rules(&arrives, "saddr", cluster_cidrs, "accept");
    let plain_in = rules("", "saddr", &closed, "counter drop");
    let plain_out = rules("", "daddr", &closed, "counter drop");
    let masquerade = rules(&leaves, "saddr !=", &record.own, "masquerade");
    let is_earlier = "ct state established ct direction original ct status & snat == 0";
    let reset = rules(
        &format!("{leaves} {is_earlier}"),
        "saddr !=",
        &record.own,
        "meta l4proto tcp reject with tcp reset",
    );
    format!(
        "table inet {TABLE}
delete table inet {TABLE}
table inet {TABLE} {{
  chain incoming {{
    type filter hook prerouting priority mangle; policy accept;
    iif lo accept
    {from_pods}
    {arrives} tcp sport {KUBELET_PORT} ct direction reply accept
    {arrives} counter drop
    {plain_in}
  }}
  chain outgoing {{
    type filter hook postrouting priority filter; policy accept;
    {leaves} accept
    {plain_out}
  }}
  chain other-sources {{
    type nat hook postrouting priority srcnat + 1; policy accept;
    {masquerade}
  }}
  chain earlier-connections {{
    type filter hook output priority filter; policy accept;
    {reset}
  }}
}}
"
    )
}

/// One rule for each family that `ranges` has.
fn rules(condition: &str, field: &str, ranges: &[IpNet], action: &str) -> String {
    let rule = |ip| {
        let ranges = ranges.iter().filter(|range| keyword(range.addr()) == ip);
        let set = Vec::from_iter(ranges.map(|range| range.trunc().to_string())).join(", ");
        (!set.is_empty()).then(|| format!("{condition} {ip} {field} {{ {set} }} {action}\n"))
    };
    ["ip", "ip6"].into_iter().filter_map(rule).collect()
}
