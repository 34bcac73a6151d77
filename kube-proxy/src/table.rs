//! Tracks the kernel's table and computes the next transaction.
//!
//! Only changed Services are recomputed. If two Services claim the same address and port, and `precedence` denies it to
//! neither, the first keeps it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use crate::at_node::{SOCKET_RULE, SOCKETS, Served};
use crate::census::Census;
use crate::frame::frame;
use crate::model::{Entry, Family, ServiceName};
use crate::omitted::Omitted;
use crate::render::{Dialect, Transaction};
use crate::rules::{Key, Map, Piece};
use crate::service_rules::{Context, SHARED_CHAIN, service_rules_with};
use crate::slots::{self, Slots};

/// One family's table.
#[derive(Debug)]
pub struct Table {
    dialect: Dialect,
    context: Context,
    frame: Piece,
    services: BTreeMap<ServiceName, (Piece, Slots)>,
    owners: HashMap<(Map, Key), ServiceName>,
    omitted: Arc<Omitted>,
    served: Served,
    /// The chains for `served`.
    at_node: Piece,
    /// Computed again by the next update: another service owns one of its keys, or it has entered or left `served`.
    waiting: BTreeSet<ServiceName>,
    /// False until a transaction succeeded, and after one failed: then the next one starts from nothing.
    known: bool,
}

impl Table {
    /// Nothing is known of the kernel's table yet.
    pub fn new(dialect: Dialect) -> Self {
        Self {
            dialect,
            context: Context::default(),
            frame: Piece::default(),
            services: BTreeMap::new(),
            owners: HashMap::new(),
            omitted: Arc::default(),
            served: Served::default(),
            at_node: Piece::default(),
            waiting: BTreeSet::new(),
            known: false,
        }
    }

    pub(crate) fn family(&self) -> Family {
        self.dialect.family
    }

    /// Sets what the next update serves at the node's addresses.
    pub(crate) fn serve_at_node(&mut self, served: &Served) {
        let (old, new) = (&self.served.ports, &served.ports);
        let moved = old
            .keys()
            .chain(new.keys())
            .filter(|name| old.contains_key(*name) != new.contains_key(*name));
        self.waiting.extend(moved.cloned());
        self.served.clone_from(served);
    }

    /// Brings the table to the model. `changed` names the services that may differ from the last time. Returns nft's
    /// text; call `failed` if it was not applied.
    pub fn update(
        &mut self,
        model: &BTreeMap<ServiceName, Entry>,
        changed: &BTreeSet<ServiceName>,
        context: &Context,
        node_port_ips: &[std::net::IpAddr],
    ) -> String {
        self.update_without(
            Arc::new(Omitted::of(model)),
            model,
            changed,
            context,
            node_port_ips,
        )
    }

    /// As [`Self::update`], for a caller that already knows what the rules leave out.
    pub(crate) fn update_without(
        &mut self,
        omitted: Arc<Omitted>,
        model: &BTreeMap<ServiceName, Entry>,
        changed: &BTreeSet<ServiceName>,
        context: &Context,
        node_port_ips: &[std::net::IpAddr],
    ) -> String {
        let mut transaction = Transaction::default();
        let everything = !self.known || self.context != *context;
        if !self.known {
            transaction.reset(self.dialect);
            slots::render_frame(self.dialect, &mut transaction);
            (self.frame, self.at_node) = Default::default();
            self.services.clear();
            self.owners.clear();
            self.waiting.clear();
        }
        self.context = context.clone();
        let family = self.dialect.family;
        let ips = node_port_ips
            .iter()
            .copied()
            .filter(|ip| Family::of(*ip) == family)
            .collect::<Vec<_>>();
        let mut frame = frame(&ips);
        frame
            .chains
            .insert(SHARED_CHAIN.to_owned(), context.shared_rules(family));
        transaction.change(self.dialect, &self.frame, &frame);
        self.frame = frame;
        let mut names: BTreeSet<ServiceName> = if everything {
            model.keys().chain(self.services.keys()).cloned().collect()
        } else {
            changed.clone()
        };
        names.extend(omitted.differences(&self.omitted).cloned());
        self.omitted = omitted;
        names.append(&mut self.waiting);
        let piece = |name: ServiceName| {
            let entry = model.get(&name).map(|entry| self.omitted.apply(&name, entry));
            let (mut slots, is_at_node) = (Slots::default(), self.served.ports.contains_key(&name));
            let wanted = entry
                .map(|entry| service_rules_with(&entry, &self.context, family, Some(&mut slots), is_at_node));
            (name, wanted.unwrap_or_default(), slots)
        };
        let pieces: Vec<_> = names.into_iter().map(piece).collect();
        // All keys are given up before any is taken, so that the order of the names does not matter.
        for (name, wanted, _) in &pieces {
            let old = self
                .services
                .get(name)
                .into_iter()
                .flat_map(|(old, _)| old.elements.keys());
            for key in old.filter(|key| !wanted.elements.contains_key(key)) {
                self.owners.remove(key);
            }
        }
        for (name, wanted, slots) in pieces {
            self.change(&mut transaction, name, wanted, slots);
        }
        self.change_at_node(&mut transaction, model);
        self.known = true;
        transaction.text()
    }

    fn change_at_node(&mut self, transaction: &mut Transaction, model: &BTreeMap<ServiceName, Entry>) {
        let has_chain = |name: &ServiceName, chain: &str| {
            self.services
                .get(name)
                .is_some_and(|(piece, _)| piece.chains.contains_key(chain))
        };
        let wanted = self.served.piece(model, self.dialect.family, has_chain);
        transaction.change(self.dialect, &self.at_node, &wanted);
        let had_socket_rule = self.has_socket_rule();
        self.at_node = wanted;
        if self.has_socket_rule() && !had_socket_rule {
            transaction.add_rule(self.dialect, SOCKETS, SOCKET_RULE);
        }
    }

    fn has_socket_rule(&self) -> bool {
        self.served.checks_sockets && self.at_node.chains.contains_key(SOCKETS)
    }

    /// Whether the next transaction is incremental.
    pub fn is_known(&self) -> bool {
        self.known
    }

    /// The last transaction was not applied: start over with the next one.
    pub fn failed(&mut self) {
        self.known = false;
    }

    fn change(
        &mut self,
        transaction: &mut Transaction,
        name: ServiceName,
        mut wanted: Piece,
        mut slots: Slots,
    ) {
        let taken = |owners: &HashMap<(Map, Key), ServiceName>, key: &(Map, Key)| {
            owners.get(key).is_some_and(|owner| *owner != name)
        };
        if wanted.elements.keys().any(|key| taken(&self.owners, key)) {
            wanted.elements.retain(|key, _| !taken(&self.owners, key));
            slots.restrict_to(&wanted);
            self.waiting.insert(name.clone());
        }
        let (old, old_slots) = self.services.remove(&name).unwrap_or_default();
        transaction.change(self.dialect, &old, &wanted);
        old_slots.render_change(&slots, &name, self.dialect, transaction);
        for key in wanted.elements.keys() {
            self.owners.insert(key.clone(), name.clone());
        }
        if wanted != Piece::default() {
            self.services.insert(name, (wanted, slots));
        }
    }

    /// What the kernel's table should have.
    pub(crate) fn census(&self) -> Census {
        let mut census = Census::default();
        slots::count_frame(&mut census);
        census.add_rules(SOCKETS, self.has_socket_rule().into());
        for piece in self.pieces() {
            for (chain, rules) in &piece.chains {
                census.add_rules(chain, rules.len());
            }
            for (map, _) in piece.elements.keys() {
                census.add_elements(map.name(), 1);
            }
        }
        self.slots().for_each(|slots| slots.count(&mut census));
        census
    }

    /// Every piece, for tracing.
    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        let at_node = Some(&self.at_node).filter(|piece| !piece.chains.is_empty());
        let services = self.services.values().map(|(piece, _)| piece);
        std::iter::once(&self.frame).chain(at_node).chain(services)
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = &Slots> {
        self.services.values().map(|(_, slots)| slots)
    }
}
