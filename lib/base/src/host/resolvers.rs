//! Finds the resolvers that the machine's network provides.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::path::Path;

/// The file that the machine's own programs use.
pub const SYSTEM_RESOLVER_FILE: &str = "/etc/resolv.conf";
/// Where systemd-resolved listens.
pub const RESOLVED_STUBS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53)),
    IpAddr::V4(Ipv4Addr::new(127, 0, 0, 54)),
];
/// Lists the servers that systemd-resolved forwards to.
const RESOLVED_UPLINKS: &str = "/run/systemd/resolve/resolv.conf";
const DNS_PORT: u16 = 53;

/// The file that lists the machine's real resolvers. It may not exist yet, and the answer changes as the network comes
/// up, so ask before each reading.
///
/// systemd-resolved's stub is bypassed whenever the servers behind it are known. Pods cannot reach it, and it answers
/// for the host: it maps the machine's name to a loopback address, and refuses single labels and `.local`.
pub fn resolver_file() -> &'static Path {
    Path::new(choose_file(|path| {
        std::fs::read_to_string(path).unwrap_or_default()
    }))
}

fn choose_file(read: impl Fn(&str) -> String) -> &'static str {
    let is_stub = |server: &str| {
        server
            .parse()
            .is_ok_and(|ip: IpAddr| RESOLVED_STUBS.contains(&ip))
    };
    let bypasses = nameservers(&read(SYSTEM_RESOLVER_FILE)).any(is_stub)
        && nameservers(&read(RESOLVED_UPLINKS)).next().is_some();
    if bypasses {
        RESOLVED_UPLINKS
    } else {
        SYSTEM_RESOLVER_FILE
    }
}

/// The values of the `nameserver` lines of a resolver file.
pub fn nameservers(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|keyword| *keyword == "nameserver")?;
        words.next()
    })
}

/// Where a `nameserver` listens. An IPv6 address may have an interface's name or index as its zone: `fe80::1%eth0`.
/// `None` if the value is no address, or no interface has that name now.
pub fn nameserver_address(value: &str) -> Option<SocketAddr> {
    let Some((ip, zone)) = value.split_once('%') else {
        return Some(SocketAddr::new(value.parse().ok()?, DNS_PORT));
    };
    let index = nix::net::if_::if_nametoindex(zone)
        .ok()
        .or_else(|| zone.parse().ok())?;
    Some(SocketAddrV6::new(ip.parse().ok()?, DNS_PORT, 0, index).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bypasses_the_stub_once_its_servers_are_known() {
        let known = "nameserver 192.0.2.1\n";
        for (system, uplinks, expected) in [
            ("nameserver 127.0.0.53\noptions edns0\n", known, RESOLVED_UPLINKS),
            ("nameserver\t127.0.0.54\n", known, RESOLVED_UPLINKS),
            ("nameserver 127.0.0.53\n", "", SYSTEM_RESOLVER_FILE),
            ("nameserver 127.0.0.53\n", "search .\n", SYSTEM_RESOLVER_FILE),
            (
                "# nameserver 127.0.0.53\nnameserver 127.0.0.1\n",
                known,
                SYSTEM_RESOLVER_FILE,
            ),
            ("", known, SYSTEM_RESOLVER_FILE),
        ] {
            let read = |path: &str| String::from(if path == RESOLVED_UPLINKS { uplinks } else { system });
            assert_eq!(choose_file(read), expected, "{system:?} {uplinks:?}");
        }
    }

    #[test]
    fn link_local_nameserver_keeps_its_zone() {
        for (value, expected) in [
            ("192.0.2.1", Some("192.0.2.1:53")),
            ("fd00::1", Some("[fd00::1]:53")),
            ("fe80::1%7", Some("[fe80::1%7]:53")),
            // The loopback interface has the index 1 in every network namespace.
            ("fe80::1%lo", Some("[fe80::1%1]:53")),
            ("fe80::1%no-such-link", None),
            ("192.0.2.1%lo", None),
            ("dns.test", None),
        ] {
            let found = nameserver_address(value).map(|address| address.to_string());
            assert_eq!(found.as_deref(), expected, "{value}");
        }
    }
}
