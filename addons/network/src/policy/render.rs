//! Renders compiled policies as one nftables transaction. Pure.
//!
//! The hooks run after DNAT, so rules see the endpoint behind a Service address. Traffic from the node itself, such as
//! probes, passes neither hook. The chains are flushed and never deleted, so an update leaves no gap.

use std::collections::HashSet;
use std::fmt::Display;

use super::compile::ingress::Sources;
use super::compile::{Addresses, Allow, Peer, Ports, Rules};
use crate::render::{BRIDGE, keyword};

pub const TABLE: &str = "keelson-policy";
const FAMILIES: [&str; 2] = ["ip", "ip6"];
/// Replies, and what IPv6 needs to resolve addresses on the bridge.
const ALWAYS: &str = "ct state established,related accept
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept
    icmpv6 type { mld-listener-query, mld-listener-report, mld2-listener-report } ip6 hoplimit 1 accept";
/// Every bit of the packet mark but the one with which kube-proxy asks for masquerading.
const WITHOUT_MASQUERADE_BIT: u32 = !(1 << 14);

pub fn table(rules: &Rules) -> String {
    let hairpin = FAMILIES
        .map(|family| hairpin(&rules.local, family).unwrap_or_default())
        .concat();
    let ingress = chain(&rules.ingress, "daddr", "saddr", "return");
    let egress = chain(&rules.egress, "saddr", "daddr", "return");
    format!(
        r#"add table inet {TABLE}
flush table inet {TABLE}
table inet {TABLE} {{
  chain to-pod {{
    {ingress}
    counter drop
  }}
  chain from-pod {{
    {egress}
    counter drop
  }}
  chain forward {{
    type filter hook forward priority filter; policy accept;
    {ALWAYS}
    {hairpin}
    iifname "{BRIDGE}" jump from-pod
    oifname "{BRIDGE}" jump to-pod
  }}
  chain input {{
    type filter hook input priority filter; policy accept;
    {ALWAYS}
    iifname "{BRIDGE}" jump from-pod
  }}
}}
"#
    )
}

/// Chains to append to [`table`]. They give the identity of the ingress to connections of the host's user `uid`.
///
/// `skuid` matches no socket of a pod's network namespace. The hook precedes all masquerading, so kube-proxy's mark is
/// cleared here; otherwise a tunnel's outer packet would inherit it.
pub fn ingress_chains(sources: &Sources, uid: u32) -> String {
    let kept = chain(&sources.kept, "daddr", "saddr", "return");
    let translated = chain(&sources.translated, "daddr", "saddr", "goto as-ingress");
    let translations = sources.addresses.iter().map(|ip| {
        let protocol = if ip.is_ipv6() { "ipv6" } else { "ipv4" };
        format!("meta nfproto {protocol} snat {} to {ip}", keyword(*ip))
    });
    let translations = Vec::from_iter(translations).join("\n");
    format!(
        "table inet {TABLE} {{
  chain as-ingress {{
    meta mark set meta mark & {WITHOUT_MASQUERADE_BIT:#x}
    {translations}
  }}
  chain from-ingress {{
    {kept}
    {translated}
  }}
  chain ingress-source {{
    type nat hook postrouting priority srcnat - 1; policy accept;
    meta skuid {uid} jump from-ingress
  }}
}}
"
    )
}

/// A pod can always reach itself, also through a Service.
fn hairpin(local: &Addresses, family: &str) -> Option<String> {
    let ips = local.iter().filter(|ip| keyword(**ip) == family);
    let pairs = set(ips.map(|ip| format!("{ip} . {ip}")))?;
    Some(format!(
        "ct status dnat {family} saddr . {family} daddr {pairs} accept\n"
    ))
}

/// Equal rules are written once, because the kernel holds a core for minutes to load tens of thousands of sets.
fn chain(allows: &[Allow], local: &str, remote: &str, verdict: &str) -> String {
    let rules = allows
        .iter()
        .flat_map(|allow| FAMILIES.map(|family| rule(allow, family, local, remote, verdict)));
    let mut seen = HashSet::new();
    rules.flatten().filter(|rule| seen.insert(rule.clone())).collect()
}

/// `None` if the rule cannot match in this family.
fn rule(allow: &Allow, family: &str, local: &str, remote: &str, verdict: &str) -> Option<String> {
    let of_family = |ips: &Addresses| set(ips.iter().filter(|ip| keyword(**ip) == family));
    let pods = of_family(&allow.local)?;
    let peer = match &allow.peer {
        Peer::Any => String::new(),
        Peer::Addresses(ips) => format!("{family} {remote} {}", of_family(ips)?),
        Peer::Block { cidr, .. } if keyword(cidr.addr()) != family => return None,
        Peer::Block { cidr, except } => match set(except.iter()) {
            Some(except) => format!("{family} {remote} {cidr} {family} {remote} != {except}"),
            None => format!("{family} {remote} {cidr}"),
        },
    };
    let ports = match allow.ports {
        None => String::new(),
        Some(Ports {
            protocol,
            first,
            last,
        }) if first == last => format!("{protocol} dport {first}"),
        Some(Ports {
            protocol,
            first,
            last,
        }) => format!("{protocol} dport {first}-{last}"),
    };
    Some(format!("{family} {local} {pods} {peer} {ports} {verdict}\n"))
}

/// `None` for an empty set, which nftables cannot express.
fn set(elements: impl Iterator<Item = impl Display>) -> Option<String> {
    let elements: Vec<String> = elements.map(|element| element.to_string()).collect();
    (!elements.is_empty()).then(|| format!("{{ {} }}", elements.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_rules_are_written_once() {
        let allows = ["10.0.0.1", "10.0.0.2", "10.0.0.1"].map(|ip| Allow {
            local: [ip.parse().unwrap()].into(),
            peer: Peer::Any,
            ports: None,
        });
        assert_eq!(chain(&allows, "saddr", "daddr", "return").lines().count(), 2);
    }
}
