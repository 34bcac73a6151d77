//! The machine's addresses, as the kernel has them at the moment of the call.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use nix::ifaddrs::InterfaceAddress;
use nix::sys::socket::SockaddrStorage;

/// Addresses that are reserved for benchmarks, so that only a default route covers them.
const UNROUTED_IPV4: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
const UNROUTED_IPV6: Ipv6Addr = Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 1);

/// An address of one of the machine's interfaces.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Address {
    /// The interface's name, without the label of an alias such as `eth0:1`.
    pub interface: String,
    pub ip: IpAddr,
    pub prefix_len: u8,
}

impl Address {
    /// Whether the address is neither a loopback nor a link-local one.
    pub fn is_routable(&self) -> bool {
        !self.ip.is_loopback()
            && match self.ip {
                IpAddr::V4(ip) => !ip.is_link_local(),
                IpAddr::V6(ip) => !ip.is_unicast_link_local(),
            }
    }
}

/// Every address of every interface in this thread's network namespace. Keep the result only briefly.
///
/// # Errors
/// The kernel cannot be asked, for example because the process has no descriptor left.
#[allow(clippy::disallowed_methods, reason = "this is the one reader")]
pub fn addresses() -> io::Result<Vec<Address>> {
    Ok(nix::ifaddrs::getifaddrs()?.filter_map(address_of).collect())
}

fn address_of(entry: InterfaceAddress) -> Option<Address> {
    let ones = match ip_of(&entry.netmask?)? {
        IpAddr::V4(mask) => mask.to_bits().count_ones(),
        IpAddr::V6(mask) => mask.to_bits().count_ones(),
    };
    Some(Address {
        interface: entry.interface_name.split(':').next()?.to_owned(),
        ip: ip_of(&entry.address?)?,
        prefix_len: u8::try_from(ones).ok()?,
    })
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = address.as_sockaddr_in().map(|ipv4| IpAddr::V4(ipv4.ip()));
    ipv4.or_else(|| Some(IpAddr::V6(address.as_sockaddr_in6()?.ip())))
}

/// Whether the machine has the address. A failure to list the addresses does not count as the loss of one.
pub fn has_address(ip: IpAddr) -> bool {
    ip.is_loopback() || addresses().map_or(true, |all| all.iter().any(|own| own.ip == ip))
}

/// The source address of one family's default route. It is a default for the node's address, which may be another.
pub fn default_address(ipv6: bool) -> Option<IpAddr> {
    source_towards(if ipv6 {
        UNROUTED_IPV6.into()
    } else {
        UNROUTED_IPV4.into()
    })
}

/// The address that the kernel would send from, unless it is a link-local IPv6 address. No packet is sent.
pub fn source_towards(destination: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match destination {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((destination, 9)).ok()?;
    let source = socket.local_addr().ok()?.ip();
    let is_link_local = matches!(source, IpAddr::V6(ip) if ip.is_unicast_link_local());
    (!source.is_unspecified() && !is_link_local).then_some(source)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use nix::net::if_::InterfaceFlags;

    use super::*;

    fn convert(name: &str, ip: &str, mask: &str) -> Address {
        let storage = |text: &str| Some(SockaddrStorage::from(SocketAddr::new(text.parse().unwrap(), 0)));
        let entry = InterfaceAddress {
            interface_name: name.to_owned(),
            flags: InterfaceFlags::empty(),
            address: storage(ip),
            netmask: storage(mask),
            broadcast: None,
            destination: None,
        };
        address_of(entry).unwrap()
    }

    #[test]
    fn address_has_its_interface_prefix_and_scope() {
        for (name, ip, mask, expected) in [
            ("eth0:1", "203.0.113.5", "255.255.255.0", ("eth0", 24, true)),
            ("eth1", "2001:db8::5", "ffff:ffff:ffff::", ("eth1", 48, true)),
            ("eth1", "fe80::5", "ffff:ffff:ffff:ffff::", ("eth1", 64, false)),
            ("eth1", "169.254.0.5", "255.255.0.0", ("eth1", 16, false)),
            ("lo", "127.0.0.1", "255.0.0.0", ("lo", 8, false)),
        ] {
            let found = convert(name, ip, mask);
            assert_eq!(found.ip.to_string(), ip);
            assert_eq!(
                (&*found.interface, found.prefix_len, found.is_routable()),
                expected
            );
        }
    }

    #[test]
    fn machine_has_its_loopback_addresses_and_no_wildcard() {
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        assert!(addresses().unwrap().iter().any(|own| own.ip == loopback));
        assert_eq!(source_towards(loopback), Some(loopback));
        assert!(has_address([127, 0, 0, 2].into()));
        for foreign in ["0.0.0.0", "::", "224.0.0.1", "203.0.113.254"] {
            assert!(!has_address(foreign.parse().unwrap()), "{foreign}");
        }
    }
}
