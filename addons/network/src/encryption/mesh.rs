//! Plans WireGuard's peers and routes, and which nodes may still be reached in plain text. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use keelson_hostnet::ranges::is_remote_host;

use super::files::Record;
use crate::host::bridge_address;
use crate::netlink::tables::{DeviceRoutes, KUBELETS, PODS};
use crate::paths::targets::{between_pods, mtu_min};
use crate::paths::{Path, Target};
use crate::plan::Member;
use crate::problem::{Fault, Problem};
use crate::render::WIREGUARD_PORT;

/// A checked Node.
pub struct Claim {
    /// Differs for a Node that was deleted and created again.
    pub id: String,
    pub member: Member,
    pub key: Option<String>,
    pub endpoint: Option<SocketAddr>,
}

/// For each public key that has completed a handshake, the address that its packets come from.
pub type Sessions = HashMap<String, IpAddr>;

#[derive(Clone, Debug, PartialEq)]
pub struct Peer {
    pub endpoint: Option<SocketAddr>,
    pub allowed: BTreeSet<IpNet>,
}

#[derive(Default)]
pub struct Mesh {
    pub record: Record,
    /// By public key.
    pub peers: BTreeMap<String, Peer>,
    /// The nodes to reach without encryption.
    pub plain: Vec<Member>,
    /// Those of them that have a key.
    pub without_handshake: Vec<String>,
    pub problems: Vec<Problem>,
    /// The ranges to route through WireGuard, each with the address of its kubelet if that is behind NAT.
    routed: BTreeMap<IpNet, Option<IpAddr>>,
}

impl Mesh {
    /// `claims` are ordered by age. A node that `may_be_plain` is so until its first handshake, which both sides see.
    pub fn new(
        own: &Member,
        claims: &[Claim],
        sessions: &Sessions,
        may_be_plain: impl Fn(&str) -> bool,
    ) -> Self {
        let mut mesh = Self::default();
        mesh.record.own.clone_from(&own.pod_cidrs);
        let (mut holders, mut users) = (HashMap::new(), HashMap::<_, usize>::new());
        for address in claims.iter().flat_map(|claim| &claim.member.addresses) {
            *users.entry(*address).or_default() += 1;
        }
        for claim in claims {
            let (member, mut key) = (&claim.member, claim.key.as_ref());
            let holder = key.map(|key| *holders.entry(key).or_insert(&member.name));
            if let Some(holder) = holder.filter(|holder| **holder != member.name) {
                mesh.problems
                    .push(Problem::new(&member.name, Fault::SharedKey(holder.clone())));
                key = None;
            }
            if member.name == own.name || member.pod_cidrs.is_empty() {
                continue;
            }
            let source = key.and_then(|key| sessions.get(key));
            let is_behind_nat = source.is_some_and(|source| !member.addresses.contains(source));
            let hidden = member.addresses.iter().copied().filter(|_| is_behind_nat);
            // Otherwise a Node could receive another kubelet's connections by naming its address.
            let (hidden, shared): (Vec<_>, Vec<_>) = hidden.partition(|address| users[address] == 1);
            mesh.problems.extend(
                shared
                    .into_iter()
                    .map(|address| Problem::new(&member.name, Fault::SharedAddress(address))),
            );
            mesh.peers
                .extend(key.map(|key| (key.clone(), peer(own, claim, &hidden))));
            if source.is_none() && may_be_plain(&claim.id) {
                mesh.record.plain.insert(claim.id.clone());
                mesh.plain.push(member.clone());
                mesh.without_handshake.extend(key.map(|_| member.name.clone()));
                continue;
            }
            mesh.record.closed.extend(&member.pod_cidrs);
            for range in member.pod_cidrs.iter().filter(|_| key.is_some()) {
                let kubelet = hidden
                    .iter()
                    .find(|address| address.is_ipv6() == range.addr().is_ipv6());
                mesh.routed.insert(*range, kubelet.copied());
            }
        }
        mesh
    }

    /// The paths are measured inside the tunnel.
    pub fn targets(&self, mtu: u32) -> impl Iterator<Item = (IpNet, Target)> {
        self.routed.keys().filter_map(move |&range| {
            let way = between_pods(&self.record.own, range, bridge_address(range).addr(), mtu)?;
            Some((
                range,
                Target {
                    direct: Some(way),
                    tunnel: None,
                    mtu_min: mtu_min(range),
                },
            ))
        })
    }

    pub fn routes(&self, paths: &BTreeMap<IpNet, Path>) -> DeviceRoutes {
        let mut routes = DeviceRoutes::new();
        for (range, kubelet) in &self.routed {
            let mtu = paths.get(range).and_then(|path| path.mtu);
            // Probes must be able to exceed the present MTU.
            routes.extend(mtu.map(|_| ((PODS, bridge_address(*range).addr().into()), None)));
            routes.insert((PODS, *range), mtu);
            routes.extend(kubelet.map(|address| ((KUBELETS, address.into()), mtu)));
        }
        routes
    }
}

fn peer(own: &Member, claim: &Claim, hidden: &[IpAddr]) -> Peer {
    let address = own
        .addresses
        .iter()
        .find_map(|own| claim.member.address_like(*own));
    let hidden = hidden.iter().copied().map(IpNet::from);
    Peer {
        endpoint: claim
            .endpoint
            .or(address.map(|address| (address, WIREGUARD_PORT).into())),
        allowed: claim.member.pod_cidrs.iter().copied().chain(hidden).collect(),
    }
}

/// An address and port outside the pod ranges.
pub fn parse_endpoint(text: &str, members: &[Member]) -> Option<SocketAddr> {
    let endpoint: SocketAddr = text.parse().ok()?;
    let is_pod = members
        .iter()
        .flat_map(|member| &member.pod_cidrs)
        .any(|range| range.contains(&endpoint.ip()));
    (is_remote_host(endpoint.ip()) && endpoint.port() != 0 && !is_pod).then_some(endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(number: u8) -> IpNet {
        IpNet::new_assert([10, 244, number, 0].into(), 24)
    }

    fn claim(number: u8, key: Option<&str>, host: u8) -> Claim {
        let member = Member {
            name: number.to_string(),
            pod_cidrs: vec![range(number)],
            addresses: vec![[192, 0, 2, host].into()],
        };
        Claim {
            id: member.name.clone(),
            member,
            key: key.map(str::to_owned),
            endpoint: None,
        }
    }

    fn plan(claims: &[Claim], sessions: &[(&str, u8)], plain: &str) -> Mesh {
        let sessions = sessions
            .iter()
            .map(|(key, host)| (key.to_string(), [192, 0, 2, *host].into()));
        Mesh::new(&claim(1, None, 1).member, claims, &sessions.collect(), |id| {
            plain.contains(id)
        })
    }

    #[test]
    fn only_an_earlier_node_without_a_handshake_stays_plain() {
        let claims = [
            claim(2, None, 2),
            claim(3, Some("c"), 3),
            claim(4, Some("d"), 4),
            claim(5, None, 5),
        ];
        let mesh = plan(&claims, &[("d", 4)], "2 3 4");
        assert_eq!(Vec::from_iter(&mesh.record.plain), ["2", "3"]);
        assert_eq!(mesh.without_handshake, ["3"]);
        assert_eq!(mesh.record.closed, [range(4), range(5)].into());
        assert_eq!(mesh.routed, [(range(4), None)].into());
    }

    #[test]
    fn a_cloned_key_stays_with_the_older_node() {
        let mesh = plan(&[claim(3, Some("k"), 3), claim(2, Some("k"), 2)], &[], "");
        assert_eq!(mesh.peers["k"].allowed, [range(3)].into());
        assert_eq!(mesh.problems, [Problem::new("2", Fault::SharedKey("3".into()))]);
    }

    #[test]
    fn a_kubelet_behind_nat_is_routed_unless_another_node_has_its_address() {
        let claims = [
            claim(2, Some("b"), 2),
            claim(3, Some("c"), 4),
            claim(4, Some("d"), 4),
        ];
        let mesh = plan(&claims, &[("b", 9), ("c", 3), ("d", 4)], "");
        assert_eq!(
            Vec::from_iter(mesh.routed.into_values()),
            [Some([192, 0, 2, 2].into()), None, None]
        );
        assert_eq!(mesh.peers["c"].allowed, [range(3)].into());
    }

    #[test]
    fn an_endpoint_is_a_port_of_a_remote_host() {
        let parse = |text| parse_endpoint(text, &[claim(2, None, 2).member]);
        assert!(parse("[2001:db8::1]:7").is_some());
        for text in [
            "",
            "192.0.2.1",
            "192.0.2.1:0",
            "127.0.0.1:7",
            "10.244.2.9:7",
            "name:7",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
