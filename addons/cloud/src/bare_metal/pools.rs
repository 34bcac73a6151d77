//! Address pools. Each key of the ConfigMap names a pool, and its value lists addresses, ranges and CIDRs.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};
use k8s_openapi::api::core::v1::ConfigMap;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("pool {pool}: {entry:?} is not a unicast address, a range FIRST-LAST or a CIDR without host bits")]
pub struct InvalidPool {
    pub pool: String,
    entry: String,
}

#[derive(Default)]
pub struct Pools {
    pub valid: BTreeMap<String, Vec<Range>>,
    pub invalid: Vec<InvalidPool>,
}

impl Pools {
    pub fn read(map: &ConfigMap) -> Self {
        let mut pools = Self::default();
        for (name, text) in map.data.iter().flatten() {
            match entries(text)
                .map(|entry| Range::parse(entry).ok_or(entry))
                .collect()
            {
                Ok(ranges) => _ = pools.valid.insert(name.clone(), ranges),
                Err(entry) => pools.invalid.push(InvalidPool {
                    pool: name.clone(),
                    entry: entry.to_owned(),
                }),
            }
        }
        pools
    }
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
    pub all: IpAddrRange,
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
        let all = match (first, last) {
            (IpAddr::V4(first), IpAddr::V4(last)) => Ipv4AddrRange::new(first, last).into(),
            (IpAddr::V6(first), IpAddr::V6(last)) => Ipv6AddrRange::new(first, last).into(),
            _ => return None,
        };
        let unicast = |ip: IpAddr| !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast());
        (first <= last && unicast(first) && unicast(last)).then_some(Self { first, last, all })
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
