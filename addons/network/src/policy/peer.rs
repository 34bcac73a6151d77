//! The other end of the connections that a rule allows.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicyPeer};

/// Each exception is a comparison in the rule, and the kernel allows about 40 of those.
const EXCEPTIONS_MAX: usize = 16;

pub type Addresses = BTreeSet<IpAddr>;

#[derive(Clone)]
pub enum Peer {
    Any,
    Addresses(Addresses),
    Block { cidr: IpNet, except: Vec<IpNet> },
}

impl Peer {
    /// The number of its addresses and ranges.
    pub fn size(&self) -> usize {
        match self {
            Self::Any => 0,
            Self::Addresses(addresses) => addresses.len(),
            Self::Block { except, .. } => 1 + except.len(),
        }
    }

    pub fn contains(&self, ip: &IpAddr) -> bool {
        match self {
            Self::Any => true,
            Self::Addresses(addresses) => addresses.contains(ip),
            Self::Block { cidr, except } => cidr.contains(ip) && !except.iter().any(|net| net.contains(ip)),
        }
    }
}

/// The valid `ipBlock`s among `peers`. One with many exceptions comes in several parts.
pub fn blocks(peers: &[NetworkPolicyPeer]) -> impl Iterator<Item = Peer> {
    let parsed = peers.iter().filter_map(|peer| parse(peer.ip_block.as_ref()?));
    parsed.flat_map(|(cidr, except)| split(cidr, &except))
}

/// The exceptions are sorted and do not overlap.
fn parse(block: &IPBlock) -> Option<(IpNet, Vec<IpNet>)> {
    let cidr = block.cidr.parse::<IpNet>().ok()?.trunc();
    let parse = |text: &String| text.parse().ok().filter(|net: &IpNet| cidr.contains(net));
    let except = block.except.iter().flatten().map(parse).collect::<Option<_>>()?;
    Some((cidr, IpNet::aggregate(&except)))
}

/// Halves `cidr` until no part has more than `EXCEPTIONS_MAX`.
fn split(cidr: IpNet, except: &[IpNet]) -> Vec<Peer> {
    match cidr.subnets(cidr.prefix_len() + 1) {
        Ok(halves) if except.len() > EXCEPTIONS_MAX => halves
            .flat_map(|half| {
                let within = Vec::from_iter(except.iter().copied().filter(|net| half.contains(net)));
                split(half, &within)
            })
            .collect(),
        _ => vec![Peer::Block {
            cidr,
            except: except.to_vec(),
        }],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn parts_of_a_block_cover_the_same_addresses() {
        let is_excepted = |last: u8| last.is_multiple_of(3) || last >= 128;
        let except = (0..=255).filter(|last| is_excepted(*last));
        let except = Vec::from_iter(except.map(|last| format!("10.0.0.{last}/32")));
        let peers = [from_value(json!({"ipBlock": {"cidr": "10.0.0.0/22", "except": except}})).unwrap()];
        let parts = Vec::from_iter(blocks(&peers));
        assert!(parts.iter().all(|part| part.size() <= 1 + EXCEPTIONS_MAX));
        for (third, last) in (0..=4).flat_map(|third| (0..=255).map(move |last| (third, last))) {
            let ip = IpAddr::from([10, 0, third, last]);
            let is_allowed = third < 4 && (third > 0 || !is_excepted(last));
            let matching = parts.iter().filter(|part| part.contains(&ip)).count();
            assert_eq!(matching, usize::from(is_allowed), "{ip}");
        }
    }
}
