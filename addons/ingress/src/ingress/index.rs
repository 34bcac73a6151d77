//! What the Ingresses and the record say about each host, and which hosts a change affects.
//!
//! Hosts depend on each other only through wildcards. The empty host stands for everything without a host.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;

use super::record::{self, Record};
use super::tenant::Tenants;
use super::tenant::{Admitted, Tenant};
use crate::routing::hosts::{affected_hosts, age, backwards, domains_of, namespace, wildcard_for};
use crate::routing::reservations::Reservations;

/// Hosts that are compiled together. It has every host that one of them depends on.
pub(super) type Scope = BTreeSet<String>;

#[derive(Default)]
pub(super) struct Index {
    /// By host, spelled backwards so that those of one domain are adjacent.
    entries: BTreeMap<String, Entry>,
    /// The hosts to compile again.
    changed: HashMap<String, Change>,
}

#[derive(Default)]
struct Change {
    /// The namespaces that withdrew an Ingress from the host.
    withdrawn: Vec<String>,
    /// If the host is a wildcard, those below it are affected too.
    is_inherited: bool,
}

#[derive(Default)]
struct Entry {
    /// By `identity`.
    ingresses: HashMap<usize, Arc<Admitted>>,
    /// The owners in the record, sorted.
    recorded: Vec<(Origin, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Summary,
    Namespace,
}

impl Entry {
    fn claimants(&self) -> impl Iterator<Item = &str> {
        self.ingresses.values().map(|one| namespace(&one.ingress))
    }

    fn owners(&self) -> impl Iterator<Item = &str> {
        self.recorded.iter().map(|(_, owner)| owner.as_str())
    }
}

impl Index {
    pub(super) fn mark(&mut self, host: &str) {
        self.changed.entry(host.to_owned()).or_default().is_inherited = true;
    }

    pub(super) fn mark_all(&mut self) {
        self.mark_where(|_| true);
    }

    fn mark_where(&mut self, is_affected: impl Fn(&Entry) -> bool) {
        for (key, _) in self.entries.iter().filter(|(_, entry)| is_affected(entry)) {
            self.changed.entry(backwards(key)).or_default().is_inherited = true;
        }
    }

    fn get(&self, host: &str) -> Option<&Entry> {
        self.entries.get(&backwards(host))
    }

    fn edit(&mut self, host: &str, change: impl FnOnce(&mut Entry)) -> &mut Change {
        let entry = self.entries.entry(backwards(host)).or_default();
        change(entry);
        if entry.ingresses.is_empty() && entry.recorded.is_empty() {
            self.entries.remove(&backwards(host));
        }
        self.changed.entry(host.to_owned()).or_default()
    }

    pub(super) fn update_tenants(&mut self, before: &Tenants, after: &Tenants) {
        let absent = Tenant::default();
        for (name, before, after) in differences(before, after, Arc::ptr_eq) {
            let [before, after] = [before, after].map(|tenant| tenant.map_or(&absent, Arc::as_ref));
            for one in only_in(&before.admitted, &after.admitted) {
                for host in affected_hosts(&one.ingress) {
                    let change = self.edit(host, |entry| _ = entry.ingresses.remove(&identity(one)));
                    change.withdrawn.push(name.clone());
                }
            }
            for one in only_in(&after.admitted, &before.admitted) {
                for host in affected_hosts(&one.ingress) {
                    self.edit(host, |entry| {
                        _ = entry.ingresses.insert(identity(one), one.clone())
                    });
                }
            }
            let [old, new] = [before, after].map(Tenant::wildcard_sources);
            for one in only_in(&old, &new).chain(only_in(&new, &old)) {
                one.wildcards.iter().for_each(|(wildcard, _)| self.mark(wildcard));
            }
            self.update_refusals(name, before, after);
        }
    }

    /// A refused Ingress affects only hosts that its namespace already uses.
    fn update_refusals(&mut self, namespace: &str, before: &Tenant, after: &Tenant) {
        let is_used = |entry: &Entry| {
            entry
                .claimants()
                .chain(entry.owners())
                .any(|user| user == namespace)
        };
        if before.overflow_effect() != after.overflow_effect() {
            return self.mark_where(is_used);
        }
        for host in before.refusals_beyond(after).chain(after.refusals_beyond(before)) {
            if self.get(host).is_some_and(is_used) {
                self.mark(host);
            }
        }
    }

    pub(super) fn update_record(&mut self, before: &Record, after: &Record) {
        let [old, new] = [before, after].map(|record| data(record.summary.as_ref()));
        if !std::ptr::eq(old, new) {
            for (key, old, new) in differences(old, new, String::eq) {
                self.replace_owner(key, Origin::Summary, old, new);
            }
        }
        for (owner, old, new) in differences(&before.by_namespace, &after.by_namespace, Arc::ptr_eq) {
            // The values are release times, which only the controller reads.
            for (key, old, new) in differences(data(old), data(new), |_, _| true) {
                self.replace_owner(key, Origin::Namespace, old.and(Some(owner)), new.and(Some(owner)));
            }
        }
    }

    fn replace_owner(&mut self, key: &str, origin: Origin, old: Option<&String>, new: Option<&String>) {
        let host = record::host(key);
        self.mark(&host);
        self.edit(&host, |Entry { recorded, .. }| {
            recorded.retain(|(from, owner)| (*from, Some(owner)) != (origin, old));
            recorded.extend(new.map(|owner| (origin, owner.clone())));
            recorded.sort();
        });
    }

    /// The changed hosts, those that depend on them, and those that they depend on.
    pub(super) fn take_scope(&mut self, reservations: &Reservations) -> Scope {
        let (mut scope, mut domains) = (Scope::new(), HashSet::new());
        for (host, change) in std::mem::take(&mut self.changed) {
            let above = domains_of(&host).map(|domain| format!("*.{domain}"));
            let above = Vec::from_iter(above.filter(|one| *one == host || self.get(one).is_some()));
            if let Some(widest) = above.last() {
                // A wildcard that is not settled depends on every host in its domain.
                let is_local = !(host.starts_with('*') && change.is_inherited)
                    && above
                        .iter()
                        .all(|one| self.settled_owner(one, reservations).is_some())
                    && self.has_only_invited_claims(&host, &change.withdrawn, reservations);
                match is_local {
                    true => scope.extend(wildcard_for(&host)),
                    false => domains.extend(widest.strip_prefix("*.").map(backwards)),
                }
            }
            scope.insert(host);
        }
        for domain in domains {
            // The slash follows the dot in ASCII.
            let below = self.entries.range(format!("{domain}.")..format!("{domain}/"));
            scope.extend(
                below
                    .map(|(key, _)| key)
                    .chain([&domain])
                    .map(|key| backwards(key)),
            );
        }
        scope
    }

    /// The owner of `host`, if the record alone decides it.
    pub(super) fn settled_owner(&self, host: &str, reservations: &Reservations) -> Option<&str> {
        let mut owners = self
            .get(host)?
            .owners()
            .filter(|owner| reservations.permits(host, owner));
        owners.next().filter(|first| owners.all(|other| other == *first))
    }

    /// Whether the wildcard of `host` admits all who name or named it. The right of any other namespace depends on its
    /// other hosts under that wildcard.
    fn has_only_invited_claims(&self, host: &str, withdrawn: &[String], reservations: &Reservations) -> bool {
        let settled = |wildcard: String| {
            self.get(&wildcard)
                .zip(self.settled_owner(&wildcard, reservations))
        };
        let Some((wildcard, owner)) = wildcard_for(host).and_then(settled) else {
            return true;
        };
        let is_guest = |claimant: &str| {
            let served = wildcard.ingresses.values().filter(|one| !one.is_solver);
            let own = served.filter(|one| namespace(&one.ingress) == owner);
            own.flat_map(|one| &one.guests)
                .any(|list| list.contains(claimant))
        };
        let present = self.get(host).into_iter().flat_map(Entry::claimants);
        let claimants = BTreeSet::from_iter(present.chain(withdrawn.iter().map(String::as_str)));
        claimants
            .into_iter()
            .all(|claimant| claimant == owner || is_guest(claimant))
    }

    pub(super) fn ingresses_of(&self, host: &str) -> impl Iterator<Item = &Admitted> {
        self.get(host)
            .into_iter()
            .flat_map(|entry| entry.ingresses.values().map(Arc::as_ref))
    }

    /// The Ingresses that affect these hosts, oldest first.
    pub(super) fn ingresses(&self, scope: &Scope) -> Vec<&Admitted> {
        let entries = scope.iter().filter_map(|host| self.get(host));
        let distinct: HashMap<_, _> = entries.flat_map(|entry| &entry.ingresses).collect();
        let mut ingresses = Vec::from_iter(distinct.into_values().map(Arc::as_ref));
        ingresses.sort_by_cached_key(|&one| age(&one.ingress));
        ingresses
    }

    /// These hosts with their recorded owners, the summary's first.
    pub(super) fn recorded<'a>(&'a self, scope: &'a Scope) -> Vec<(&'a str, &'a str)> {
        let entries = scope
            .iter()
            .filter_map(|host| Some((host.as_str(), self.get(host)?)));
        entries
            .flat_map(|(host, entry)| entry.owners().map(move |owner| (host, owner)))
            .collect()
    }
}

/// An unchanged Ingress keeps its allocation from one version of its namespace to the next.
fn identity(admitted: &Arc<Admitted>) -> usize {
    Arc::as_ptr(admitted).addr()
}

fn only_in<'a>(
    these: &'a [Arc<Admitted>],
    others: &[Arc<Admitted>],
) -> impl Iterator<Item = &'a Arc<Admitted>> {
    let others: HashSet<_> = others.iter().map(identity).collect();
    these.iter().filter(move |one| !others.contains(&identity(one)))
}

fn data(map: Option<&Arc<ConfigMap>>) -> &BTreeMap<String, String> {
    static EMPTY: BTreeMap<String, String> = BTreeMap::new();
    map.and_then(|map| map.data.as_ref()).unwrap_or(&EMPTY)
}

/// The keys that were added, removed or changed, with their old and new values.
fn differences<'a, V>(
    before: &'a BTreeMap<String, V>,
    after: &'a BTreeMap<String, V>,
    is_same: impl Fn(&V, &V) -> bool,
) -> impl Iterator<Item = (&'a String, Option<&'a V>, Option<&'a V>)> {
    let mut sides = [before, after].map(|map| map.iter().peekable());
    let merged = std::iter::from_fn(move || {
        let key = sides.iter_mut().filter_map(|side| Some(side.peek()?.0)).min()?;
        let [old, new] = sides
            .each_mut()
            .map(|side| Some(side.next_if(|next| next.0 == key)?.1));
        Some((key, old, new))
    });
    merged.filter(move |(_, old, new)| old.zip(*new).is_none_or(|(old, new)| !is_same(old, new)))
}
