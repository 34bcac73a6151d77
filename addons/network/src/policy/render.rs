//! Renders compiled policies as one nftables transaction. Pure.
//!
//! The hooks run after DNAT, so rules see the endpoint behind a Service address. Traffic from the node itself, such as
//! probes, passes neither hook. The chains are flushed and never deleted, so an update leaves no gap.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Display;

use super::compile::ingress::Sources;
use super::compile::{Allow, Ports, Rules};
use super::peer::{Addresses, Peer};
use crate::render::{BRIDGE, keyword};

pub const TABLE: &str = "keelson-policy";
const FAMILIES: [&str; 2] = ["ip", "ip6"];
/// Replies, and what IPv6 needs to resolve addresses on the bridge.
const ALWAYS: &str = "ct state established,related accept
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept
    icmpv6 type { mld-listener-query, mld-listener-report, mld2-listener-report } ip6 hoplimit 1 accept";
/// Every bit of the packet mark but the one with which kube-proxy asks for masquerading.
const WITHOUT_MASQUERADE_BIT: u32 = !(1 << 14);

/// `ingress_uid` is the host's user of the ingress, if its connections need its identity.
pub fn table(rules: &Rules, ingress_uid: Option<u32>) -> String {
    let hairpin = FAMILIES
        .map(|family| hairpin(&rules.local, family).unwrap_or_default())
        .concat();
    let mut groups = Groups::default();
    let ingress = groups.chain(&rules.ingress, "daddr", "saddr", "return");
    let egress = groups.chain(&rules.egress, "saddr", "daddr", "return");
    let of_ingress = ingress_uid.map(|uid| ingress_chains(&rules.sources, uid, &mut groups));
    let (sets, of_ingress) = (groups.sets(), of_ingress.unwrap_or_default());
    format!(
        r#"add table inet {TABLE}
flush table inet {TABLE}
{sets}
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
  {of_ingress}
}}
"#
    )
}

/// The chains that give the identity of the ingress to connections of the host's user `uid`.
///
/// `skuid` matches no socket of a pod's network namespace. The hook precedes all masquerading, so kube-proxy's mark is
/// cleared here; otherwise a tunnel's outer packet would inherit it.
fn ingress_chains<'a>(sources: &'a Sources, uid: u32, groups: &mut Groups<'a>) -> String {
    let kept = groups.chain(&sources.kept, "daddr", "saddr", "return");
    let translated = groups.chain(&sources.translated, "daddr", "saddr", "goto as-ingress");
    let translations = sources.addresses.iter().map(|ip| {
        let protocol = if ip.is_ipv6() { "ipv6" } else { "ipv4" };
        format!("meta nfproto {protocol} snat {} to {ip}", keyword(*ip))
    });
    let translations = Vec::from_iter(translations).join("\n");
    format!(
        "chain as-ingress {{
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
  }}"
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

/// Numbers the groups of addresses that rules name. One set for each family holds all of them, as pairs of a number and
/// an address, because the kernel's time to load a table grows with the square of its sets.
#[derive(Default)]
struct Groups<'a>(BTreeMap<&'a Addresses, usize>);

impl<'a> Groups<'a> {
    /// Equal rules are written once.
    fn chain(&mut self, allows: &'a [Allow], local: &str, remote: &str, verdict: &str) -> String {
        let rules = allows
            .iter()
            .flat_map(|allow| FAMILIES.map(|family| self.rule(allow, family, local, remote, verdict)));
        let mut seen = HashSet::new();
        rules.flatten().filter(|rule| seen.insert(rule.clone())).collect()
    }

    /// `None` if the rule cannot match in this family.
    fn rule(
        &mut self,
        allow: &'a Allow,
        family: &str,
        local: &str,
        remote: &str,
        verdict: &str,
    ) -> Option<String> {
        let peer = match &allow.peer {
            Peer::Any => String::new(),
            Peer::Addresses(ips) => self.is_member(ips, family, remote)?,
            Peer::Block { cidr, .. } if keyword(cidr.addr()) != family => return None,
            Peer::Block { cidr, except } => {
                let outside = except.iter().map(|net| format!(" {family} {remote} != {net}"));
                format!("{family} {remote} {cidr}{}", String::from_iter(outside))
            }
        };
        let pods = self.is_member(&allow.local, family, local)?;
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
        Some(format!("{pods} {peer} {ports} {verdict}\n"))
    }

    /// The condition that the packet's `field` is in `group`. `None` if the group has no address of this family.
    fn is_member(&mut self, group: &'a Addresses, family: &str, field: &str) -> Option<String> {
        group.iter().find(|ip| keyword(**ip) == family)?;
        let next = self.0.len() + 1;
        let number = self.0.entry(group).or_insert(next);
        // A lookup cannot name a constant, so the number is computed from the mark, whatever that is.
        Some(format!(
            "meta mark & 0 | {number} . {family} {field} @groups-{family}"
        ))
    }

    /// The sets are replaced, not flushed, so that a packet that is still in the old rules sees the old numbers.
    fn sets(&self) -> String {
        let of_family = |(family, address_type)| {
            let name = format!("inet {TABLE} groups-{family}");
            let add = format!("add set {name} {{ type mark . {address_type}; }}\n");
            let pairs = self.0.iter().flat_map(|(group, number)| {
                let ips = group.iter().filter(move |ip| keyword(**ip) == family);
                ips.map(move |ip| format!("{number} . {ip}"))
            });
            let fill = set(pairs).map(|pairs| format!("add element {name} {pairs}\n"));
            format!("{add}delete set {name}\n{add}{}", fill.unwrap_or_default())
        };
        [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")]
            .map(of_family)
            .concat()
    }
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
        let chain = Groups::default().chain(&allows, "saddr", "daddr", "return");
        assert_eq!(chain.lines().count(), 2);
    }

    #[test]
    fn rules_add_no_set_and_share_equal_groups() {
        let pair = |number: u8| Addresses::from([[10, 0, number, 1].into(), [10, 0, number, 2].into()]);
        let block = Peer::Block {
            cidr: "10.0.0.0/8".parse().unwrap(),
            except: ["10.1.0.0/24", "10.2.0.0/24"]
                .map(|net| net.parse().unwrap())
                .into(),
        };
        let peers = (1..=100)
            .map(|number| Peer::Addresses(pair(number)))
            .chain([block]);
        let allows = Vec::from_iter(peers.map(|peer| Allow {
            local: pair(0),
            peer,
            ports: None,
        }));
        let mut groups = Groups::default();
        let chain = groups.chain(&allows, "daddr", "saddr", "return");
        assert_eq!((chain.lines().count(), chain.matches('{').count()), (101, 0));
        assert_eq!(groups.sets().matches(" . 10.0.").count(), 2 * 101);
    }
}
