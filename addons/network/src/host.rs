//! The host's own addresses and routes, and which pod ranges and node addresses conflict with them. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use keelson_hostnet::ranges::overlap;

use crate::plan::Member;
use crate::problem::Fault;

/// The default value conflicts with nothing.
#[derive(Debug, Default)]
pub struct Host {
    /// The addresses of all interfaces but the bridge and the tunnel, with their prefix lengths.
    pub addresses: Vec<IpNet>,
    /// The addresses of the bridge.
    pub bridge: Vec<IpNet>,
    /// The destinations and gateways of other programs' routes.
    pub routes: Vec<(IpNet, Option<IpAddr>)>,
    pub default_gateways: Vec<IpAddr>,
    /// The ranges in the present CNI configuration.
    pub configured: Vec<IpNet>,
}

impl Host {
    /// `Err` if a pod range would take addresses from a network of the host.
    ///
    /// A node that already runs pods inside a larger network keeps them, as when a VPN comes up later. That is
    /// returned as `Ok(Some(_))`. Single addresses count only if they are among `node_addresses`, because other pod
    /// networks leave such addresses on their devices.
    pub fn check_range(&self, range: IpNet, node_addresses: &[IpAddr]) -> Result<Option<Fault>, Fault> {
        let is_network =
            |net: &IpNet| net.prefix_len() < net.max_prefix_len() || node_addresses.contains(&net.addr());
        let networks = self.addresses.iter().copied().filter(is_network);
        let gateways = self.default_gateways.iter().map(|ip| IpNet::from(*ip));
        let mut warning = None;
        for net in networks.chain(gateways).filter(|net| overlap(*net, range)) {
            let network = net.trunc();
            let in_use = self.configured.iter().any(|own| network.contains(own));
            if !in_use || range.contains(&net.addr()) {
                return Err(Fault::HostNetwork { range, network });
            }
            warning = Some(Fault::HidesHostNetwork { range, network });
        }
        Ok(warning)
    }

    /// The ranges that only pods use. Where the cluster's range overlaps a network of the host, that is only `own`.
    pub fn pod_only_ranges(&self, own: &Member, cluster_cidrs: &[IpNet]) -> BTreeSet<IpNet> {
        let choose = |all: &IpNet| match self.check_range(*all, &own.addresses) {
            Ok(None) => Some(all.trunc()),
            _ => own.pod_cidrs.iter().copied().find(|range| all.contains(range)),
        };
        cluster_cidrs.iter().filter_map(choose).collect()
    }

    /// Whether `address` is this host's own, or the network or broadcast address of one of its networks.
    pub fn is_reserved(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|net| {
            let is_subnet = net.prefix_len() < net.max_prefix_len() - 1;
            let is_broadcast = address.is_ipv4() && address == net.broadcast();
            address == net.addr() || (is_subnet && (address == net.network() || is_broadcast))
        })
    }

    /// The gateway of another program's route to exactly `range`; `Some(None)` if that route has none.
    pub fn foreign_route(&self, range: IpNet) -> Option<Option<IpAddr>> {
        let found = self.routes.iter().find(|(destination, _)| *destination == range);
        found.map(|(_, gateway)| *gateway)
    }

    /// The addresses that the bridge plugin set for pod ranges that this node no longer has.
    pub fn stale_bridge_addresses(&self, ranges: &[IpNet], cluster_cidrs: &[IpNet]) -> Vec<IpNet> {
        let is_stale = |net: &IpNet| {
            let was_ours = cluster_cidrs
                .iter()
                .chain(&self.configured)
                .any(|all| all.contains(net));
            was_ours && *net == bridge_address(*net) && !ranges.contains(&net.trunc())
        };
        self.bridge.iter().copied().filter(is_stale).collect()
    }
}

/// The address that host-local reserves for the bridge: the first after the network's own.
pub fn bridge_address(range: IpNet) -> IpNet {
    let address: IpAddr = match range.network() {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() | 1).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() | 1).into(),
    };
    IpNet::new_assert(address, range.prefix_len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nets(text: &str) -> Vec<IpNet> {
        text.split_whitespace().map(|net| net.parse().unwrap()).collect()
    }

    #[test]
    fn a_range_may_overlap_only_a_larger_network_that_already_has_pods() {
        for (addresses, configured, expected) in [
            ("192.0.2.1/24 10.244.1.0/32", "", "ok"),
            ("10.244.1.7/32", "", "refused"),
            ("10.244.1.2/24", "10.244.1.0/24", "refused"),
            ("10.244.1.130/25", "10.244.1.0/24", "refused"),
            ("10.0.0.2/8", "", "refused"),
            ("10.0.0.2/8", "10.244.2.0/24", "warning"),
            ("10.244.1.2/8", "10.244.2.0/24", "refused"),
        ] {
            let host = Host {
                addresses: nets(addresses),
                configured: nets(configured),
                ..Host::default()
            };
            let outcome = match host.check_range(nets("10.244.1.0/24")[0], &[[10, 244, 1, 7].into()]) {
                Ok(None) => "ok",
                Ok(Some(_)) => "warning",
                Err(_) => "refused",
            };
            assert_eq!(outcome, expected, "{addresses}");
        }
    }

    #[test]
    fn only_gateways_of_earlier_pod_ranges_are_stale() {
        let host = Host {
            bridge: nets("10.244.1.1/24 10.244.2.1/24 10.244.3.9/24 10.88.0.1/16 10.32.0.1/24 fe80::1/64"),
            configured: nets("10.32.0.0/24"),
            ..Host::default()
        };
        assert_eq!(
            host.stale_bridge_addresses(&nets("10.244.2.0/24"), &nets("10.244.0.0/16")),
            nets("10.244.1.1/24 10.32.0.1/24")
        );
    }
}
