//! Tracks the kernel's table and computes the next transaction.
//!
//! Only changed Services are recomputed. If two Services claim the same address and port, and `precedence` denies it to
//! neither, the first keeps it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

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
    /// Refused for now because another service owns one of its keys.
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
            waiting: BTreeSet::new(),
            known: false,
        }
    }

    pub(crate) fn family(&self) -> Family {
        self.dialect.family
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
            self.frame = Piece::default();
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
            let mut slots = Slots::default();
            let wanted =
                entry.map(|entry| service_rules_with(&entry, &self.context, family, Some(&mut slots)));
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
        self.known = true;
        transaction.text()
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
        std::iter::once(&self.frame).chain(self.services.values().map(|(piece, _)| piece))
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = &Slots> {
        self.services.values().map(|(_, slots)| slots)
    }
}
