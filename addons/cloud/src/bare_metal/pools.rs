//! Address pools. Each key of the ConfigMap names a pool. Its value lists addresses, ranges and CIDRs, and with
//! `namespace=NAME` the only namespaces that may use them.
//!
//! The reservation is part of the value, so that any mistake in it makes the pool invalid and thus closes it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange};
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_machinery::names::is_dns1123_label;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "pool {pool}: {entry:?} is not a unicast address, a range FIRST-LAST, a CIDR without host bits or namespace=NAME"
)]
pub struct InvalidPool {
    pub pool: String,
    entry: String,
}

#[derive(Default)]
pub struct Pools {
    pub valid: BTreeMap<String, Pool>,
    pub invalid: Vec<InvalidPool>,
    /// The ranges of invalid pools. They may be meant to be reserved, so no other pool hands them out.
    pub closed: Vec<Range>,
}

#[derive(Default)]
pub struct Pool {
    pub ranges: Vec<Range>,
    /// Empty if the pool is open to all.
    namespaces: BTreeSet<String>,
}

impl Pool {
    pub fn admits(&self, namespace: &str) -> bool {
        self.namespaces.is_empty() || self.namespaces.contains(namespace)
    }
}

impl Pools {
    pub fn read(map: &ConfigMap) -> Self {
        let mut pools = Self::default();
        for (name, text) in map.data.iter().flatten() {
            let (mut pool, mut invalid) = (Pool::default(), None);
            for entry in entries(text) {
                match (Range::parse(entry), namespace(entry)) {
                    (Some(range), _) => pool.ranges.push(range),
                    (_, Some(namespace)) => _ = pool.namespaces.insert(namespace.to_owned()),
                    _ => _ = invalid.get_or_insert(entry),
                }
            }
            let Some(entry) = invalid else {
                pools.valid.insert(name.clone(), pool);
                continue;
            };
            pools.closed.extend(pool.ranges);
            pools.invalid.push(InvalidPool {
                pool: name.clone(),
                entry: entry.to_owned(),
            });
        }
        pools
    }

    /// The ranges that are reserved for other namespaces. That holds even where an open pool lists them too.
    pub fn reserved_for_others(&self, namespace: &str) -> impl Iterator<Item = &Range> {
        let others = self.valid.values().filter(move |pool| !pool.admits(namespace));
        others.flat_map(|pool| &pool.ranges)
    }
}

fn namespace(entry: &str) -> Option<&str> {
    let (key, name) = entry.split_once('=')?;
    (key.trim() == "namespace" && is_dns1123_label(name.trim()).is_empty()).then_some(name.trim())
}

/// Splits at commas and line ends, and drops `#` comments.
fn entries(text: &str) -> impl Iterator<Item = &str> {
    let lines = text
        .trim_start_matches('\u{feff}')
        .split(['\n', '\r'])
        .filter_map(|line| line.split('#').next());
    lines
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
}

/// Parses a list of single addresses.
pub fn addresses(text: &str) -> Option<Vec<IpAddr>> {
    entries(text).map(|entry| entry.parse().ok()).collect()
}

/// Consecutive addresses of one family.
pub struct Range {
    first: IpAddr,
    last: IpAddr,
}

impl Range {
    fn parse(entry: &str) -> Option<Self> {
        let (first, last) = match entry.parse::<IpNet>() {
            Ok(cidr) => cidr_bounds(cidr)?,
            Err(_) => {
                let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
                (first.trim().parse().ok()?, last.trim().parse().ok()?)
            }
        };
        let unicast = |ip: IpAddr| !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast());
        let is_ordered = first.is_ipv6() == last.is_ipv6() && first <= last;
        (is_ordered && unicast(first) && unicast(last)).then_some(Self { first, last })
    }

    /// The lowest address that is neither `taken` nor in `excluded`, whose ranges are skipped in one step.
    pub fn first_free(&self, taken: &BTreeSet<IpAddr>, excluded: &[&Range]) -> Option<IpAddr> {
        let mut address = self.first;
        while address <= self.last {
            let last_unavailable = match excluded.iter().find(|range| range.contains(address)) {
                Some(range) => range.last,
                None if taken.contains(&address) => address,
                None => return Some(address),
            };
            address = match last_unavailable {
                IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits().checked_add(1)?).into(),
                IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits().checked_add(1)?).into(),
            };
        }
        None
    }

    pub fn is_ipv6(&self) -> bool {
        self.first.is_ipv6()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        (self.first..=self.last).contains(&address)
    }
}

/// Leaves out a first or last address that is probably the subnet's own. `192.0.2.50/24` is rejected, because it
/// more likely means one address than the whole subnet.
fn cidr_bounds(cidr: IpNet) -> Option<(IpAddr, IpAddr)> {
    if cidr != cidr.trunc() || cidr.addr().is_unspecified() {
        return None;
    }
    let all: IpAddrRange = match cidr {
        IpNet::V4(cidr) => Ipv4AddrRange::new(cidr.network(), cidr.broadcast()).into(),
        IpNet::V6(cidr) => cidr.hosts().into(),
    };
    let mut usable = all.filter(|ip| match ip {
        IpAddr::V4(ip) => !matches!(ip.octets(), [.., 0 | 255]),
        IpAddr::V6(ip) => !matches!(ip.segments(), [.., 0, 0, 0, 0]),
    });
    let first = usable.next().unwrap_or(cidr.addr());
    Some((first, usable.next_back().unwrap_or(first)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_addresses_ranges_and_cidrs() {
        let text = "\u{feff}192.0.2.1, 192.0.2.3 - 192.0.2.4 # a, b\r\n\n192.0.2.248/29,2001:db8::/64,";
        let ranges: Vec<_> = entries(text)
            .filter_map(Range::parse)
            .map(|range| format!("{} {}", range.first, range.last))
            .collect();
        assert_eq!(
            ranges,
            [
                "192.0.2.1 192.0.2.1",
                "192.0.2.3 192.0.2.4",
                "192.0.2.248 192.0.2.254",
                "2001:db8::1 2001:db8::ffff:ffff:ffff:ffff"
            ]
        );
        for invalid in [
            "192.0.2.4-192.0.2.3",
            "192.0.2.1-2001:db8::1",
            "192.0.2.50/24",
            "0.0.0.0/0",
            "::1",
            "192.0.2.1-9",
        ] {
            assert!(Range::parse(invalid).is_none(), "{invalid}");
        }
    }
}
