//! Knows the clients that are answered although they are outside the allowed ranges: this machine and the other nodes.
//!
//! A query from the host's network has the source address that the host's routes choose, which need not be the node's.
//! It goes to another node while its own node's server is withdrawn.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::time::Instant;

use k8s_openapi::api::core::v1::Node;

use crate::limits::{NODE_ADDRESSES_MAX, REFUSAL_LOG_INTERVAL};
use crate::recent::Recent;

#[derive(Default)]
pub(crate) struct Hosts {
    own: Recent<HashSet<IpAddr>>,
    by_node: HashMap<String, Vec<IpAddr>>,
    /// How often each address occurs in `by_node`.
    counts: HashMap<IpAddr, usize>,
}

impl Hosts {
    /// `list_own` gives this machine's addresses. If it fails, the former ones stay.
    pub(crate) fn contains(
        &mut self,
        client: IpAddr,
        now: Instant,
        list_own: impl FnOnce() -> Option<HashSet<IpAddr>>,
    ) -> bool {
        let update = |own: &mut HashSet<IpAddr>| {
            if let Some(current) = list_own() {
                *own = current;
            }
        };
        self.counts.contains_key(&client) || self.own.get(now, update).contains(&client)
    }

    pub(crate) fn set_node(&mut self, key: &str, node: Option<&Node>) {
        for ip in self.by_node.remove(key).into_iter().flatten() {
            if let Some(count) = self.counts.remove(&ip).filter(|count| *count > 1) {
                self.counts.insert(ip, count - 1);
            }
        }
        let Some(status) = node.and_then(|node| node.status.as_ref()) else {
            return;
        };
        let addresses: Vec<IpAddr> = status
            .addresses
            .iter()
            .flatten()
            .filter(|one| matches!(one.type_.as_str(), "InternalIP" | "ExternalIP"))
            .filter_map(|one| one.address.parse().ok())
            .take(NODE_ADDRESSES_MAX)
            .collect();
        for ip in &addresses {
            *self.counts.entry(*ip).or_default() += 1;
        }
        self.by_node.insert(key.to_owned(), addresses);
    }
}

/// Limits how often refusals are logged, because anybody can cause them.
#[derive(Default)]
pub(crate) struct Refusals {
    logged_at: Option<Instant>,
    unlogged: u64,
}

impl Refusals {
    /// Counts a refusal. If a line is due, returns the number of refusals since the last one.
    pub(crate) fn count(&mut self, now: Instant) -> Option<u64> {
        self.unlogged += 1;
        if self
            .logged_at
            .is_some_and(|at| now.duration_since(at) < REFUSAL_LOG_INTERVAL)
        {
            return None;
        }
        self.logged_at = Some(now);
        Some(std::mem::take(&mut self.unlogged))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::limits::HOST_FACTS_AGE_MAX;

    fn public(host: u8) -> IpAddr {
        [203, 0, 113, host].into()
    }

    #[test]
    fn follows_the_machines_addresses() {
        let (mut hosts, start) = (Hosts::default(), Instant::now());
        let later = |steps: u32| start + HOST_FACTS_AGE_MAX * steps;
        assert!(hosts.contains(public(5), start, || Some([public(5)].into())));
        assert!(!hosts.contains(public(6), start, || panic!("listed again too soon")));
        assert!(hosts.contains(public(5), later(1), || None));
        assert!(hosts.contains(public(6), later(2), || Some([public(6)].into())));
        assert!(!hosts.contains(public(5), later(2), || None));
    }

    #[test]
    fn admits_an_address_while_some_node_has_it() {
        let addresses = json!([
            {"type": "InternalIP", "address": public(7)}, {"type": "Hostname", "address": public(8)},
        ]);
        let node: Node = from_value(json!({"status": {"addresses": addresses}})).unwrap();
        let mut hosts = Hosts::default();
        for (key, exists, expected) in [
            ("old", true, true),
            ("old", true, true),
            ("new", true, true),
            ("old", false, true),
            ("new", false, false),
        ] {
            hosts.set_node(key, exists.then_some(&node));
            let found = [7, 8].map(|host| hosts.contains(public(host), Instant::now(), || None));
            assert_eq!(found, [expected, false], "{key} {exists}");
        }
    }

    #[test]
    fn logs_the_first_refusal_and_then_one_total_per_interval() {
        let (mut refusals, start) = (Refusals::default(), Instant::now());
        let times = [start, start, start, start + REFUSAL_LOG_INTERVAL];
        assert_eq!(
            times.map(|now| refusals.count(now)),
            [Some(1), None, None, Some(3)]
        );
    }
}
