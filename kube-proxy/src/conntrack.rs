//! Finds stale UDP flows. The kernel keeps sending a flow wherever its first packet went, so its conntrack entry must be
//! deleted when that is no longer an endpoint, or never was one.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::limits::FLOW_ATTEMPTS_MAX;
use crate::model::{Endpoint, Entry, Family, Protocol};

/// UDP addresses of Services, each with the endpoints that may serve it.
pub type Frontends = BTreeMap<SocketAddr, BTreeSet<SocketAddr>>;

/// The same, but the addresses of one port share their endpoints. A Service can have thousands of each.
pub(crate) type SharedFrontends = BTreeMap<SocketAddr, Arc<BTreeSet<SocketAddr>>>;

/// The conntrack entries that lead from one Service address to one destination.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    pub to: SocketAddr,
    /// Equal to `to` if the flow was not translated.
    pub endpoint: SocketAddr,
}

/// The UDP addresses whose conntrack entries still have to be checked.
#[derive(Default)]
pub(crate) struct Backlog {
    pub(crate) frontends: SharedFrontends,
    /// Consecutive failed attempts.
    failures: u32,
    /// Addresses were dropped unchecked, so the slow pass has to check all.
    pub(crate) has_dropped: bool,
}

impl Backlog {
    /// Records an attempt that has left these addresses for the next.
    pub(crate) fn succeeded(&mut self, left: SharedFrontends) {
        (self.frontends, self.failures) = (left, 0);
    }

    /// Keeps the addresses for a few more attempts, because a flow that goes on sending never expires.
    pub(crate) fn failed(&mut self) {
        self.failures += 1;
        if self.failures == FLOW_ATTEMPTS_MAX {
            *self = Self {
                has_dropped: true,
                ..Self::default()
            };
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failures > 0
    }
}

/// The UDP frontends of a Service.
pub fn frontends(entry: &Entry, node_port_ips: &[IpAddr]) -> Frontends {
    let shared = shared_frontends(entry, node_port_ips).into_iter();
    shared
        .map(|(to, endpoints)| (to, Arc::unwrap_or_clone(endpoints)))
        .collect()
}

pub(crate) fn shared_frontends(entry: &Entry, node_port_ips: &[IpAddr]) -> SharedFrontends {
    let mut frontends = SharedFrontends::new();
    let Some(info) = &entry.info else { return frontends };
    let by_port = entry.endpoints_by_port();
    for port in info.ports.iter().filter(|port| port.protocol == Protocol::Udp) {
        let [v4, v6] = [Family::V4, Family::V6].map(|family| {
            let mut endpoints = by_port.of(port, family);
            // Without a serving endpoint a flow has nowhere else to go, so it stays with one that is not ready.
            let is_serving = |e: &Endpoint| e.ready || e.serving;
            if endpoints.iter().any(is_serving) {
                endpoints.retain(is_serving);
            }
            Arc::new(BTreeSet::from_iter(
                endpoints.iter().map(|e| SocketAddr::new(e.ip, e.port)),
            ))
        });
        let ips = info
            .cluster_ips
            .iter()
            .chain(&info.external_ips)
            .chain(&info.load_balancer_ips);
        let node_ports = node_port_ips.iter().map(|ip| (*ip, port.node_port));
        let addresses = ips.map(|ip| (*ip, port.port)).chain(node_ports);
        for (ip, number) in addresses.filter(|(_, number)| *number > 0) {
            let endpoints = if ip.is_ipv4() { &v4 } else { &v6 };
            frontends.insert((ip, number).into(), endpoints.clone());
        }
    }
    frontends
}

/// The frontends that differ, with their new endpoints. A removed one has none.
pub fn changed(old: &Frontends, new: &Frontends) -> Frontends {
    changed_among(old, new)
}

pub(crate) fn changed_among<E>(
    old: &BTreeMap<SocketAddr, E>,
    new: &BTreeMap<SocketAddr, E>,
) -> BTreeMap<SocketAddr, E>
where
    E: Borrow<BTreeSet<SocketAddr>> + Clone + Default,
{
    // Shared endpoints are compared once.
    let mut compared = HashMap::new();
    let addresses = old.keys().chain(new.keys());
    let differing = addresses.filter(|to| {
        let (Some(old), Some(new)) = (old.get(to), new.get(to)) else {
            return true;
        };
        let (old, new): (&BTreeSet<SocketAddr>, &BTreeSet<SocketAddr>) = (old.borrow(), new.borrow());
        let pair = (std::ptr::from_ref(old), std::ptr::from_ref(new));
        *compared.entry(pair).or_insert_with(|| old != new)
    });
    differing
        .map(|to| (*to, new.get(to).cloned().unwrap_or_default()))
        .collect()
}

/// The stale flows in the output of `conntrack -L`.
pub fn stale(listing: &str, frontends: &Frontends) -> BTreeSet<Flow> {
    stale_among(listing, frontends)
}

pub(crate) fn stale_among(
    listing: &str,
    frontends: &BTreeMap<SocketAddr, impl Borrow<BTreeSet<SocketAddr>>>,
) -> BTreeSet<Flow> {
    let is_stale = |flow: &Flow| {
        frontends
            .get(&flow.to)
            .is_some_and(|valid| !valid.borrow().contains(&flow.endpoint))
    };
    listing.lines().filter_map(parse).filter(is_stale).collect()
}

/// A line has the original direction first, then the reply direction.
fn parse(line: &str) -> Option<Flow> {
    let address = |ip: &str, port: &str, direction: usize| {
        let field = |key: &str| {
            line.split(' ')
                .filter_map(|word| word.strip_prefix(key))
                .nth(direction)
        };
        Some(SocketAddr::new(
            field(ip)?.parse().ok()?,
            field(port)?.parse().ok()?,
        ))
    };
    Some(Flow {
        to: address("dst=", "dport=", 0)?,
        endpoint: address("src=", "sport=", 1)?,
    })
}

/// The arguments with which `conntrack` deletes a flow.
pub fn arguments(Flow { to, endpoint }: &Flow) -> Vec<String> {
    let original = format!("--orig-dst {} --orig-port-dst {}", to.ip(), to.port());
    let reply = format!(
        "--reply-src {} --reply-port-src {}",
        endpoint.ip(),
        endpoint.port()
    );
    format!("-D -p udp {original} {reply}")
        .split(' ')
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::{ServiceInfo, Slice};

    const LISTING: &str = "\
udp 17 9 src=10.1.0.9 dst=10.96.0.10 sport=7 dport=53 src=10.0.0.1 dst=10.1.0.9 sport=53 dport=7 mark=0
udp 17 9 src=10.1.0.9 dst=192.0.2.1 sport=8 dport=30053 src=10.0.0.2 dst=10.1.0.9 sport=53 dport=8 mark=0
udp 17 9 src=10.1.0.9 dst=10.96.0.10 sport=9 dport=53 [UNREPLIED] src=10.96.0.10 dst=10.1.0.9 sport=53 dport=9
udp 17 9 src=10.1.0.9 dst=192.0.2.7 sport=6 dport=30053 src=192.0.2.7 dst=10.1.0.9 sport=30053 dport=6";

    /// An address that begins with `!` is neither ready nor serving.
    fn service(endpoints: &[&str], port: u16) -> SharedFrontends {
        let service = json!({"metadata": {"namespace": "ns", "name": "dns"}, "spec": {"clusterIP": "10.96.0.10",
            "ports": [{"port": 53, "protocol": "UDP", "nodePort": 30053}]}});
        let endpoints = Vec::from_iter(endpoints.iter().map(|ip| match ip.strip_prefix('!') {
            Some(ip) => json!({"addresses": [ip], "conditions": {"ready": false, "serving": false}}),
            None => json!({"addresses": [ip]}),
        }));
        let slice = json!({"addressType": "IPv4", "endpoints": endpoints,
            "ports": [{"port": port, "protocol": "UDP"}]});
        let entry = Entry {
            info: ServiceInfo::new(&serde_json::from_value(service).unwrap()),
            slices: [(
                "s".to_owned(),
                Slice::new(&serde_json::from_value(slice).unwrap(), "n"),
            )]
            .into(),
        };
        shared_frontends(&entry, &["192.0.2.1".parse().unwrap()])
    }

    #[test]
    fn addresses_of_a_port_share_their_endpoints() {
        let frontends = changed_among(&SharedFrontends::new(), &service(&["10.0.0.1"], 53));
        let [cluster_ip, node_port] = Vec::from_iter(frontends.into_values()).try_into().unwrap();
        assert!(Arc::ptr_eq(&cluster_ip, &node_port));
    }

    #[test]
    fn failed_deletion_is_repeated_a_bounded_number_of_times() {
        let mut backlog = Backlog::default();
        backlog.failed();
        backlog.succeeded(service(&["10.0.0.1"], 53));
        assert!(!backlog.has_failed());
        for _ in 1..FLOW_ATTEMPTS_MAX {
            backlog.failed();
            assert!(backlog.has_failed() && !backlog.frontends.is_empty());
        }
        backlog.failed();
        assert!(!backlog.has_failed() && backlog.frontends.is_empty() && backlog.has_dropped);
    }

    #[test]
    fn only_flows_that_miss_the_endpoints_of_a_changed_service_are_stale() {
        let (none, both) = (SharedFrontends::new(), service(&["10.0.0.1", "10.0.0.2"], 53));
        let all = "10.0.0.1 10.96.0.10 10.0.0.2";
        for (old, new, expected) in [
            (&both, &both, ""),
            (&none, &both, "10.96.0.10"),
            (&service(&[], 53), &both, "10.96.0.10"),
            (&both, &service(&["10.0.0.2"], 53), "10.0.0.1 10.96.0.10"),
            (&both, &service(&["10.0.0.1", "10.0.0.2"], 54), all),
            (&both, &service(&[], 53), all),
            (&both, &none, all),
            (
                &both,
                &service(&["!10.0.0.1", "10.0.0.2"], 53),
                "10.0.0.1 10.96.0.10",
            ),
            (&both, &service(&["!10.0.0.1"], 53), "10.96.0.10 10.0.0.2"),
        ] {
            let flows = stale_among(LISTING, &changed_among(old, new));
            let endpoints: Vec<_> = flows.iter().map(|flow| flow.endpoint.ip().to_string()).collect();
            assert_eq!(endpoints.join(" "), expected);
        }
    }
}
