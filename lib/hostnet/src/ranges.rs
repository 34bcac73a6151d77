//! Checks of addresses and ranges that come from other hosts, before they are used in routes. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

/// Whether two ranges have an address in common.
pub fn overlap(a: IpNet, b: IpNet) -> bool {
    a.contains(&b) || b.contains(&a)
}

/// Whether `address` can belong to another host: unicast, and neither loopback, link-local nor IPv4-mapped.
pub fn is_remote_host(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast() || ip.octets()[0] == 0,
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.to_ipv4().is_some(),
    };
    !(is_special || address.is_loopback() || address.is_multicast())
}

/// Ranges that do not overlap, each with its holder. The first claim wins.
#[derive(Debug)]
pub struct Claims<T>(BTreeMap<IpAddr, (IpNet, T)>);

impl<T> Default for Claims<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Clone> Claims<T> {
    /// Gives `range` to `holder`, or returns an earlier claim that overlaps it.
    pub fn claim(&mut self, range: IpNet, holder: T) -> Result<(), (IpNet, T)> {
        if let Some(earlier) = self.overlapping(range) {
            return Err(earlier.clone());
        }
        self.0.insert(range.network(), (range, holder));
        Ok(())
    }

    /// A claim that overlaps `range`.
    pub fn overlapping(&self, range: IpNet) -> Option<&(IpNet, T)> {
        let (_, last) = self.0.range(..=range.broadcast()).next_back()?;
        overlap(last.0, range).then_some(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_fails_if_it_contains_or_is_inside_an_earlier_one() {
        let mut claims = Claims::default();
        for (holder, range, earlier) in [
            (1, "10.0.1.0/24", None),
            (2, "10.0.1.0/24", Some(1)),
            (3, "10.0.1.128/25", Some(1)),
            (4, "10.0.0.0/16", Some(1)),
            (5, "10.0.0.0/24", None),
            (6, "::/0", None),
            (7, "10.0.2.0/32", None),
        ] {
            let outcome = claims.claim(range.parse().unwrap(), holder);
            assert_eq!(outcome.err().map(|(_, holder)| holder), earlier, "{range}");
        }
    }

    #[test]
    fn special_addresses_are_not_remote_hosts() {
        let special = "0.0.0.0 0.1.2.3 127.0.0.2 169.254.1.1 224.0.0.1 255.255.255.255 :: ::1 \
            ::ffff:192.0.2.1 fe80::1 ff02::1";
        for (addresses, expected) in [(special, false), ("192.0.2.1 10.0.0.0 fd00::1", true)] {
            for address in addresses.split(' ') {
                assert_eq!(is_remote_host(address.parse().unwrap()), expected, "{address}");
            }
        }
    }
}
