//! Computes this node's routes and tunnel. Pure.
//!
//! Nodes exchange no VXLAN state: tunnel addresses and MACs are derived from Node objects. The derivation is therefore
//! a protocol between nodes of different versions and must not change.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_rules::node_addresses;

/// Bytes that VXLAN adds to a packet, by the family of the outer header.
const VXLAN_OVERHEAD_IPV4: u32 = 50;
const VXLAN_OVERHEAD_IPV6: u32 = 70;

/// How pods on other nodes are reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Backend {
    /// Direct routes to nodes in the same subnet if packets with pod addresses arrive, otherwise VXLAN.
    Auto,
    /// VXLAN to every node.
    Vxlan,
}

/// The network facts of a Node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub name: String,
    pub pod_cidrs: Vec<IpNet>,
    /// At most one of each family, IPv4 first.
    pub addresses: Vec<IpAddr>,
}

impl Member {
    /// Keeps the pod CIDRs in the families of `cluster_cidrs`. `None` while the node has none, or no address.
    pub fn new(node: &Node, cluster_cidrs: &[IpNet]) -> Option<Self> {
        Self::claimed(node, cluster_cidrs)
            .filter(|member| !member.pod_cidrs.is_empty() && !member.addresses.is_empty())
    }

    /// What the Node says, unchecked and possibly incomplete.
    pub(crate) fn claimed(node: &Node, cluster_cidrs: &[IpNet]) -> Option<Self> {
        let cidrs = node
            .spec
            .iter()
            .flat_map(|spec| spec.pod_cidrs.as_deref().unwrap_or(spec.pod_cidr.as_slice()));
        let cidrs = cidrs.filter_map(|cidr| cidr.parse::<IpNet>().ok());
        let enabled = |cidr: &IpNet| {
            cluster_cidrs
                .iter()
                .any(|all| same_family(all.addr(), cidr.addr()))
        };
        Some(Self {
            name: node.metadata.name.clone()?,
            pod_cidrs: cidrs.filter(enabled).map(|cidr| cidr.trunc()).collect(),
            addresses: primary_ips(node),
        })
    }

    pub(crate) fn address_like(&self, other: IpAddr) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|ip| same_family(*ip, other))
    }
}

/// The addresses that carry a Node's pod traffic, IPv4 first.
pub(crate) fn primary_ips(node: &Node) -> Vec<IpAddr> {
    let mut addresses = node_addresses::routing_ips(node);
    addresses.sort_by_key(IpAddr::is_ipv6);
    addresses
}

/// The InternalIP addresses of a Node.
pub fn internal_ips(node: &Node) -> impl Iterator<Item = IpAddr> {
    node_addresses::of_type(node, "InternalIP")
}

/// The source of the ingress's connections from the node with this pod range. `None` if the range is too small.
///
/// No interface has it, so masquerading never chooses it. host-local skips IPv4's broadcast address. In IPv6 it is
/// below the last addresses, which kubeadm's probes take, and the pods' addresses end before it.
pub(crate) fn ingress_address(range: IpNet) -> Option<IpAddr> {
    match range {
        IpNet::V4(range) => (range.prefix_len() <= 30).then(|| range.broadcast().into()),
        IpNet::V6(range) => (range.prefix_len() <= 120)
            .then(|| Ipv6Addr::from_bits(range.broadcast().to_bits() & !0xf).into()),
    }
}

fn same_family(a: IpAddr, b: IpAddr) -> bool {
    a.is_ipv6() == b.is_ipv6()
}

/// An interface that has one of this node's addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    /// The address with its prefix length.
    pub net: IpNet,
    pub mtu: u32,
}

/// The next hop to another node's pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Via {
    /// The node is in our subnet.
    Direct { gateway: IpAddr },
    /// `gateway` resolves to `mac`, whose frames are encapsulated and sent to `remote`.
    Tunnel {
        gateway: IpAddr,
        mac: [u8; 6],
        remote: IpAddr,
    },
}

impl Via {
    /// The route's gateway.
    pub fn gateway(&self) -> IpAddr {
        let (Self::Direct { gateway } | Self::Tunnel { gateway, .. }) = self;
        *gateway
    }
}

/// The local VXLAN device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tunnel {
    pub local: IpAddr,
    pub mac: [u8; 6],
    pub link: u32,
}

/// The desired network of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Desired {
    pub pod_cidrs: Vec<IpNet>,
    pub mtu: u32,
    pub routes: BTreeMap<IpNet, Via>,
    pub tunnel: Option<Tunnel>,
}

/// Plans the network. The first of `links` carries the tunnel for both families; `None` if there is no link.
pub fn plan(own: &Member, members: &[Member], links: &[Link], backend: Backend) -> Option<Desired> {
    let underlay = links.first()?;
    let local = underlay.net.addr();
    let is_direct = |ip: &IpAddr| backend == Backend::Auto && links.iter().any(|link| link.net.contains(ip));
    let mut routes = BTreeMap::new();
    for member in members {
        for cidr in member
            .pod_cidrs
            .iter()
            .filter(|cidr| !own.pod_cidrs.contains(cidr))
        {
            let via = match member.address_like(cidr.addr()).filter(is_direct) {
                Some(gateway) => Some(Via::Direct { gateway }),
                None => member.address_like(local).map(|remote| tunnel_to(*cidr, remote)),
            };
            routes.extend(via.map(|via| (*cidr, via)));
        }
    }
    let tunnelled = backend == Backend::Vxlan || routes.values().any(|via| matches!(via, Via::Tunnel { .. }));
    let overhead = match local {
        _ if !tunnelled => 0,
        IpAddr::V4(_) => VXLAN_OVERHEAD_IPV4,
        IpAddr::V6(_) => VXLAN_OVERHEAD_IPV6,
    };
    Some(Desired {
        pod_cidrs: own.pod_cidrs.clone(),
        mtu: links.iter().map(|link| link.mtu).min()?.saturating_sub(overhead),
        routes,
        tunnel: tunnelled.then(|| Tunnel {
            local,
            mac: mac(local),
            link: underlay.index,
        }),
    })
}

fn tunnel_to(cidr: IpNet, remote: IpAddr) -> Via {
    let mac = mac(remote);
    let word = |at: usize| u16::from_be_bytes([mac[at], mac[at + 1]]);
    let gateway = match cidr {
        IpNet::V4(_) => cidr.network(),
        IpNet::V6(_) => Ipv6Addr::new(0xfe80, 0, 0, 0, 0, word(0), word(2), word(4)).into(),
    };
    Via::Tunnel { gateway, mac, remote }
}

/// A locally administered MAC: the IPv4 address itself, or 40 bits of the FNV-1a hash of the IPv6 address.
pub(crate) fn mac(address: IpAddr) -> [u8; 6] {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            [0x02, 0x4b, a, b, c, d]
        }
        IpAddr::V6(address) => {
            let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
            let hash = address.octets().into_iter().fold(0xcbf2_9ce4_8422_2325, step);
            let [.., a, b, c, d, e] = (hash ^ (hash >> 40)).to_be_bytes();
            [0x06, a, b, c, d, e]
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn member(cidrs: &[&str], address: &str) -> Option<Member> {
        let node = json!({"metadata": {"name": address}, "spec": {"podCIDRs": cidrs},
            "status": {"addresses": [{"type": "InternalIP", "address": address}]}});
        Member::new(
            &serde_json::from_value(node).unwrap(),
            &["10.244.0.0/16".parse().unwrap()],
        )
    }

    fn plan_with(peer: &str, backend: Backend) -> (Via, Desired) {
        let members = [
            member(&["10.244.0.0/24"], "10.0.0.1"),
            member(&["10.244.2.0/24"], peer),
        ]
        .map(Option::unwrap);
        let link = Link {
            index: 2,
            net: "10.0.0.1/24".parse().unwrap(),
            mtu: 1500,
        };
        let desired = plan(&members[0], &members, &[link], backend).unwrap();
        assert_eq!(desired.routes.len(), 1);
        (desired.routes[&members[1].pod_cidrs[0]].clone(), desired)
    }

    #[test]
    fn neighbours_are_direct_and_others_tunnelled() {
        let (via, desired) = plan_with("10.0.0.2", Backend::Auto);
        assert_eq!(
            via,
            Via::Direct {
                gateway: [10, 0, 0, 2].into()
            }
        );
        assert_eq!((desired.tunnel, desired.mtu), (None, 1500));
        let (via, desired) = plan_with("192.168.7.3", Backend::Auto);
        let far = Via::Tunnel {
            gateway: [10, 244, 2, 0].into(),
            mac: [2, 0x4b, 192, 168, 7, 3],
            remote: [192, 168, 7, 3].into(),
        };
        assert_eq!(via, far);
        assert_eq!(
            (desired.tunnel.unwrap().mac, desired.mtu),
            ([2, 0x4b, 10, 0, 0, 1], 1450)
        );
        assert!(matches!(
            plan_with("10.0.0.2", Backend::Vxlan).0,
            Via::Tunnel { .. }
        ));
    }

    #[test]
    fn a_node_needs_a_pod_cidr_of_an_enabled_family() {
        assert_eq!(member(&[], "10.0.0.1"), None);
        assert_eq!(member(&["fd00::/64"], "10.0.0.1"), None);
    }
}
