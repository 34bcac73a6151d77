//! The endpoints of plain ClusterIP ports, as map elements instead of rules. Pure.
//!
//! After a change to a rule the kernel validates the whole table, which takes as long as the table has rules. It does
//! not after a change to these maps. Map `endpoint-N` has the Nth endpoint of every port that has so many. One chain
//! tries the maps from the last to the first, the Nth with probability 1/N, so all endpoints are equally likely.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::census::Census;
use crate::frame::MARK;
use crate::model::ServiceName;
use crate::render::{Dialect, TABLE, Transaction, key_text};
use crate::rules::{Key, Map, Piece};

/// The number of maps. A port with more endpoints gets a chain of its own.
pub(crate) const SLOTS: usize = 32;
/// The chain that picks an endpoint from the maps.
pub(crate) const PICK: &str = "pick-endpoint";
/// The set of (source, destination, original destination) of pods that reach themselves through a cluster IP.
const HAIRPINS: &str = "hairpins";
const HAIRPIN_CHAIN: &str = "nat-hairpin";

/// One Service's elements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Slots {
    /// The endpoints of each port; the first is in `endpoint-1`.
    pub endpoints: BTreeMap<Key, Vec<(IpAddr, u16)>>,
    /// Endpoints on this node, each with the cluster IP.
    pub hairpins: BTreeSet<(IpAddr, IpAddr)>,
}

impl Slots {
    /// Removes the elements for addresses that `piece` has lost to another Service.
    pub fn restrict_to(&mut self, piece: &Piece) {
        let has = |map, key| piece.elements.contains_key(&(map, key));
        self.endpoints.retain(|key, _| has(Map::ServiceIps, key.clone()));
        self.hairpins.retain(|(_, ip)| has(Map::ClusterIps, Key::Ip(*ip)));
    }

    pub fn count(&self, census: &mut Census) {
        for slot in self.endpoints.values().flat_map(|endpoints| 1..=endpoints.len()) {
            census.add_elements(&map_name(slot), 1);
        }
        census.add_elements(HAIRPINS, self.hairpins.len());
    }

    /// The elements that `other` lacks, as set, key and the text that follows the key.
    fn beyond(&self, other: &Self, name: &ServiceName) -> Vec<(String, String, String)> {
        let mut elements = Vec::new();
        for (key, endpoints) in &self.endpoints {
            let others = other.endpoints.get(key).map_or(&[][..], Vec::as_slice);
            for (index, (ip, port)) in endpoints.iter().enumerate() {
                if others.get(index) == Some(&(*ip, *port)) {
                    continue;
                }
                // The comment lets an operator find a Service in `nft list table`.
                let comment = match index {
                    0 => format!(" comment \"{name}\""),
                    _ => String::new(),
                };
                let value = format!("{comment} : {ip} . {port}");
                elements.push((map_name(index + 1), key_text(key), value));
            }
        }
        for (pod, cluster_ip) in self.hairpins.difference(&other.hairpins) {
            let key = format!("{pod} . {pod} . {cluster_ip}");
            elements.push((HAIRPINS.to_owned(), key, String::new()));
        }
        elements
    }

    /// Adds to `transaction` what turns `self` into `new`.
    pub fn render_change(&self, new: &Self, name: &ServiceName, d: Dialect, transaction: &mut Transaction) {
        for (set, key, _) in self.beyond(new, name) {
            transaction.delete_element(d, &set, &key);
        }
        for (set, key, value) in new.beyond(self, name) {
            transaction.add_element(d, &set, &(key + &value));
        }
    }
}

fn map_name(slot: usize) -> String {
    format!("endpoint-{slot}")
}

/// Adds the maps and their chains to a new table. They never change.
pub(crate) fn render_frame(d: Dialect, transaction: &mut Transaction) {
    let (ip, address) = (d.ip(), d.address_type());
    transaction.declare(format_args!("add chain {ip} {TABLE} {PICK}"));
    for slot in (1..=SLOTS).rev() {
        let map = map_name(slot);
        transaction.declare(format_args!(
            "add map {ip} {TABLE} {map} {{ type {address} . inet_proto . inet_service : {address} . inet_service ; }}"
        ));
        let rule = format!(
            "numgen random mod {slot} == 0 meta l4proto {{ tcp, udp, sctp }} \
             dnat {ip} addr . port to {ip} daddr . meta l4proto . th dport map @{map}"
        );
        transaction.add_rule(d, PICK, &rule);
    }
    transaction.declare(format_args!(
        "add set {ip} {TABLE} {HAIRPINS} {{ type {address} . {address} . {address} ; }}"
    ));
    transaction.declare(format_args!(
        "add chain {ip} {TABLE} {HAIRPIN_CHAIN} {{ type nat hook postrouting priority srcnat - 1 ; }}"
    ));
    let rule = format!("{ip} saddr . {ip} daddr . ct original {ip} daddr @{HAIRPINS} jump {MARK}");
    transaction.add_rule(d, HAIRPIN_CHAIN, &rule);
}

/// Counts what `render_frame` writes.
pub(crate) fn count_frame(census: &mut Census) {
    census.add_rules(PICK, SLOTS);
    census.add_rules(HAIRPIN_CHAIN, 1);
}
