//! Checks the pod ranges and addresses of Nodes before they reach routes, tunnels or policies. Pure.
//!
//! A kubelet writes both, so they can be false. Ranges cannot change once set, and the older Node keeps one. Addresses
//! can change at any time, so a Node loses neither its range nor its address because another one claims that address.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_hostnet::ranges::{Claims, is_remote_host};

use crate::host::Host;
use crate::plan::{self, Member};
use crate::problem::{Fault, Problem};

/// Every Node, with those of its ranges and addresses that passed the checks.
#[derive(Debug, Default)]
pub struct Members {
    pub all: Vec<Member>,
    pub problems: Vec<Problem>,
}

/// What the Nodes are checked against.
pub struct Checker<'a> {
    pub own: &'a str,
    pub cluster_cidrs: &'a [IpNet],
    pub host: &'a Host,
}

impl Members {
    pub fn get(&self, name: &str) -> Option<&Member> {
        self.all.iter().find(|member| member.name == name)
    }
}

impl Checker<'_> {
    /// `previous` is the last result. It decides between Nodes of the same age, and between colliding addresses.
    pub fn check(&self, nodes: &[Arc<Node>], previous: &Members) -> Members {
        let has_range = previous.all.iter().filter(|member| !member.pod_cidrs.is_empty());
        let routed: HashSet<&str> = has_range.map(|member| member.name.as_str()).collect();
        let mut nodes: Vec<&Node> = nodes.iter().map(Arc::as_ref).collect();
        nodes.sort_by_cached_key(|node| {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            (&node.metadata.creation_timestamp, !routed.contains(name), name)
        });
        let claimed = nodes
            .iter()
            .filter_map(|node| Member::claimed(node, self.cluster_cidrs));
        let mut members = Members {
            all: claimed.collect(),
            problems: Vec::new(),
        };
        let ranges = self.check_ranges(&mut members);
        self.check_addresses(&mut members, &ranges, previous);
        members
    }

    /// Returns the ranges that will be routed.
    fn check_ranges(&self, members: &mut Members) -> Claims<()> {
        let own_addresses = members.get(self.own).map(|own| own.addresses.clone());
        let own_addresses = own_addresses.unwrap_or_default();
        let (mut claims, mut routed) = (Claims::default(), Claims::default());
        for Member { name, pod_cidrs, .. } in &mut members.all {
            pod_cidrs.retain(|range| {
                let outcome = self
                    .claim(&mut claims, *range, name)
                    .and_then(|()| self.host.check_range(*range, &own_addresses));
                let is_usable = outcome.is_ok() && routed.claim(*range, ()).is_ok();
                let fault = outcome.unwrap_or_else(Some);
                members
                    .problems
                    .extend(fault.map(|fault| Problem::new(name, fault)));
                is_usable
            });
        }
        routed
    }

    fn claim(&self, claims: &mut Claims<String>, range: IpNet, node: &str) -> Result<(), Fault> {
        if !self.cluster_cidrs.iter().any(|all| all.contains(&range)) {
            return Err(Fault::OutsideCluster(range));
        }
        let claimed = claims.claim(range, node.to_owned());
        claimed.map_err(|(earlier, holder)| Fault::Overlap {
            range,
            earlier,
            holder,
        })
    }

    /// This node's own addresses are checked against its interfaces instead.
    fn check_addresses(&self, members: &mut Members, ranges: &Claims<()>, previous: &Members) {
        // The MAC of an IPv6 address is a hash, so a Node can choose an address that has another's.
        let present = addresses(&members.all).collect::<HashSet<_>>();
        let kept = addresses(&previous.all).filter(|address| present.contains(address));
        let mut macs: HashMap<_, _> = kept.map(|address| (plan::mac(address), address)).collect();
        let mut fault = |address: IpAddr| {
            if !is_remote_host(address) || self.host.is_reserved(address) {
                return Some(Fault::NotAHost(address));
            }
            if let Some((range, ())) = ranges.overlapping(address.into()).copied() {
                return Some(Fault::PodAddress { address, range });
            }
            let earlier = *macs.entry(plan::mac(address)).or_insert(address);
            (earlier != address).then_some(Fault::MacCollision { address, earlier })
        };
        for member in members.all.iter_mut().filter(|member| member.name != self.own) {
            member.addresses.retain(|address| {
                let problem = fault(*address).map(|fault| Problem::new(&member.name, fault));
                let is_usable = problem.is_none();
                members.problems.extend(problem);
                is_usable
            });
        }
    }
}

fn addresses(members: &[Member]) -> impl Iterator<Item = IpAddr> {
    members.iter().flat_map(|member| member.addresses.iter().copied())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use serde_json::json;

    use super::*;

    fn node(name: &str, second: u8, range: &str, address: &str) -> Arc<Node> {
        let node = json!({
            "metadata": {"name": name, "creationTimestamp": format!("2026-01-01T00:00:0{second}Z")},
            "spec": {"podCIDRs": [range]},
            "status": {"addresses": [{"type": "InternalIP", "address": address}]},
        });
        Arc::new(serde_json::from_value(node).unwrap())
    }

    fn check(nodes: &[Arc<Node>], previous: &Members) -> Members {
        let checker = Checker {
            own: "own",
            cluster_cidrs: &["10.244.0.0/16".parse().unwrap()],
            host: &Host::default(),
        };
        checker.check(nodes, previous)
    }

    fn offenders(members: &Members) -> Vec<&str> {
        members.problems.iter().map(|problem| &*problem.node).collect()
    }

    #[test]
    fn the_older_node_keeps_a_range_and_an_ignored_range_blocks_nobody() {
        let nodes = [
            node("a", 2, "10.244.0.0/17", "192.0.2.1"),
            node("b", 1, "10.244.1.0/24", ""),
            node("c", 3, "10.244.2.0/24", "192.0.2.3"),
            node("d", 0, "10.0.0.0/8", "192.0.2.4"),
        ];
        assert_eq!(offenders(&check(&nodes, &Members::default())), ["d", "a"]);
    }

    #[test]
    fn the_routed_node_keeps_its_range_against_one_of_the_same_second() {
        let nodes = ["z", "a"].map(|name| node(name, 1, "10.244.1.0/24", "192.0.2.1"));
        let before = check(&nodes[..1], &Members::default());
        assert_eq!(offenders(&check(&nodes, &before)), ["a"]);
    }

    #[test]
    fn an_older_node_cannot_take_the_tunnel_mac_of_another() {
        let victim: Ipv6Addr = COLLIDING[0].parse().unwrap();
        assert_eq!(plan::mac(victim.into()), plan::mac(COLLIDING[1].parse().unwrap()));
        let nodes = |address| {
            [
                node("old", 1, "10.244.1.0/24", address),
                node("victim", 2, "10.244.2.0/24", COLLIDING[0]),
            ]
        };
        let before = check(&nodes("2001:db8::1"), &Members::default());
        assert_eq!(offenders(&check(&nodes(COLLIDING[1]), &before)), ["old"]);
        assert_eq!(offenders(&check(&nodes(COLLIDING[0]), &before)), [""; 0]);
    }

    const COLLIDING: [&str; 2] = ["2001:db8::a98c:ed9:756e:2fc2", "2001:db8::8e80:b51f:f83d:b736"];
}
