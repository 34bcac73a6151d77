//! Decides which namespace owns each host.
//!
//! Reservations come first, then the record, then what this process granted for its previous table. An Ingress's age counts
//! only if it was never edited, because an old one can be changed to name any host. A recorded host stays with its owner
//! until the controller removes the entry, some time after the last Ingress stopped naming it.

use std::collections::{BTreeMap, HashMap, HashSet};

use jiff::Timestamp;
use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt;

use super::compile::Tenants;
use super::hosts::{named_hosts, namespace, wildcard_for};
use super::index::Scope;
use super::reservations::{ANY, Reservations};
use super::tenant::Admitted;
use super::{ByHost, Owner};

/// Lists the namespaces, or `*`, that may also use the hosts of the annotated Ingress.
pub const SHARE_ANNOTATION: &str = "ingress.keelson.io/share-hosts-with";
/// The owner of a host whose claims cannot be ordered.
pub const NOBODY: &str = "";

/// A host pattern and a namespace.
type Claim<'a> = (&'a str, &'a str);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict<'a> {
    #[error("namespace {owner} owns {pattern}")]
    Owned { pattern: &'a str, owner: &'a str },
    #[error("namespace {owner} owns {host} in that domain")]
    Covers { host: &'a str, owner: &'a str },
    #[error("its domain is reserved for other namespaces")]
    Reserved,
    #[error("no new host is accepted while the setting reserved-domains is invalid")]
    InvalidReservations,
    #[error("another namespace names it too, and it is unknown which came first; one must withdraw")]
    Undecided,
}

pub struct Inputs<'a> {
    /// The hosts to decide.
    pub scope: &'a Scope,
    /// Oldest first.
    pub served: &'a [&'a Admitted],
    /// Their refused Ingresses keep the hosts that the namespace owns, and get no others.
    pub tenants: &'a Tenants,
    pub recorded: &'a [Claim<'a>],
    /// The owners in the previous table.
    pub previous: &'a ByHost<Owner>,
    pub reservations: &'a Reservations,
}

pub struct Ownership<'a> {
    reservations: &'a Reservations,
    pub owners: BTreeMap<&'a str, &'a str>,
    /// The owned hosts, spelled backwards so that those of one domain are adjacent.
    by_domain: BTreeMap<Vec<u8>, &'a str>,
    /// The oldest Ingress that makes each claim.
    claims: HashMap<Claim<'a>, &'a Ingress>,
    /// The claims that only refused Ingresses make.
    pub unserved: HashSet<Claim<'a>>,
    /// The lists of namespaces that each claimant invites.
    guests: HashMap<Claim<'a>, Vec<&'a HashSet<String>>>,
    /// Wildcards with the namespaces that used their domain before them. Release 0.2 accepted such wildcards.
    predecessors: HashSet<(String, &'a str)>,
    conflicts: HashMap<Claim<'a>, Conflict<'a>>,
}

impl<'a> Ownership<'a> {
    pub fn new(inputs: &Inputs<'a>) -> Self {
        let mut ownership = Self {
            reservations: inputs.reservations,
            owners: BTreeMap::new(),
            by_domain: BTreeMap::new(),
            claims: HashMap::new(),
            unserved: HashSet::new(),
            guests: HashMap::new(),
            predecessors: HashSet::new(),
            conflicts: HashMap::new(),
        };
        let claims = ownership.collect_claims(inputs.served, inputs.scope);
        ownership.apply_record(inputs);
        ownership.find_predecessors(&claims);
        ownership.decide(claims, inputs.previous);
        ownership
    }

    /// Why `claimant` may not use `host`, which one of its served Ingresses names.
    pub fn conflict(&self, host: &'a str, claimant: &'a str) -> Option<Conflict<'a>> {
        self.conflicts.get(&(host, claimant)).copied()
    }

    /// The oldest Ingress of `namespace` that names `host`.
    pub fn named_by(&self, host: &'a str, namespace: &'a str) -> Option<&'a Ingress> {
        self.claims.get(&(host, namespace)).copied()
    }

    /// The refused claims, each with the pattern that it waits for and the earliest time at which it can have been made.
    pub fn refused(&self) -> impl Iterator<Item = (Claim<'a>, Option<(String, Timestamp)>)> {
        self.conflicts.iter().map(|(&claim, conflict)| match *conflict {
            Conflict::Owned { pattern, .. } | Conflict::Covers { host: pattern, .. } => {
                let since = claim_time(self.claims[&claim]).unwrap_or(Timestamp::MIN);
                (claim, Some((pattern.to_owned(), since)))
            }
            _ => (claim, None),
        })
    }

    /// Whether `namespace` owns `pattern` or is its owner's guest.
    pub fn admits(&self, pattern: &str, namespace: &str) -> bool {
        self.owners
            .get_key_value(pattern)
            .is_some_and(|(&pattern, &owner)| {
                let mut lists = self.guests.get(&(pattern, owner)).into_iter().flatten();
                owner == namespace || lists.any(|list| list.contains(namespace) || list.contains(ANY))
            })
    }

    /// Returns the distinct claims, oldest first.
    fn collect_claims(&mut self, ingresses: &[&'a Admitted], scope: &Scope) -> Vec<Claim<'a>> {
        let mut ordered = Vec::new();
        for Admitted { ingress, guests, .. } in ingresses.iter().copied() {
            let hosts = named_hosts(ingress).filter(|host| scope.contains(*host));
            for claim in hosts.map(|host| (host, namespace(ingress))) {
                if let Some(guests) = guests {
                    self.guests.entry(claim).or_default().push(guests);
                }
                self.claims.entry(claim).or_insert_with(|| {
                    ordered.push(claim);
                    ingress.as_ref()
                });
            }
        }
        ordered
    }

    fn apply_record(&mut self, inputs: &Inputs<'a>) {
        let mut recorded: Vec<Claim> = inputs
            .recorded
            .iter()
            .copied()
            .filter(|(host, owner)| self.reservations.permits(host, owner))
            .collect();
        for claim @ (host, owner) in recorded.iter().copied() {
            if let Some(tenant) = inputs.tenants.get(owner).filter(|tenant| tenant.has_refusals())
                && !self.claims.contains_key(&claim)
                && let Some(ingress) = tenant.refused_with(host)
            {
                self.claims.insert(claim, ingress);
                self.unserved.insert(claim);
            }
        }
        // Entries can disagree after a rollback. One that is in use wins.
        recorded.sort_by_cached_key(|claim| !self.claims.contains_key(claim));
        recorded.into_iter().for_each(|claim| _ = self.grant(claim));
    }

    fn find_predecessors(&mut self, claims: &[Claim<'a>]) {
        let mut earlier = HashSet::new();
        for &(host, claimant) in claims {
            if self.owners.get(host) == Some(&claimant)
                && earlier.insert(host)
                && let Some(wildcard) = wildcard_for(host)
                && !earlier.contains(wildcard.as_str())
                && self.owners.contains_key(wildcard.as_str())
            {
                self.predecessors.insert((wildcard, claimant));
            }
        }
    }

    fn decide(&mut self, mut claims: Vec<Claim<'a>>, previous: &ByHost<Owner>) {
        let was_granted =
            |(host, claimant): Claim| previous.get(host).and_then(Owner::granted) == Some(claimant);
        // A wildcard precedes the names that its guests took under it.
        claims.sort_by_cached_key(|&claim| match was_granted(claim) {
            true => u8::from(!claim.0.starts_with('*')),
            false => 2,
        });
        let (mut unproven, mut undecided) = (HashSet::new(), HashSet::new());
        for &claim in &claims {
            let is_new = !self.owners.contains_key(claim.0) && !was_granted(claim);
            let frozen = (is_new && self.reservations.incomplete).then_some(Conflict::InvalidReservations);
            if let Some(conflict) = self.find_conflict(claim).or(frozen) {
                if let Conflict::Owned { pattern, .. } = conflict
                    && unproven.contains(pattern)
                {
                    undecided.insert(pattern);
                }
                self.conflicts.insert(claim, conflict);
            } else if self.grant(claim) && is_new && claim_time(self.claims[&claim]).is_none() {
                unproven.insert(claim.0);
            }
        }
        for claim in claims.into_iter().filter(|claim| undecided.contains(claim.0)) {
            self.owners.insert(claim.0, NOBODY);
            self.conflicts.insert(claim, Conflict::Undecided);
        }
    }

    /// Returns false if the host has an owner already.
    fn grant(&mut self, (host, owner): Claim<'a>) -> bool {
        let is_free = !self.owners.contains_key(host);
        if is_free {
            self.owners.insert(host, owner);
            self.by_domain.insert(host.bytes().rev().collect(), host);
        }
        is_free
    }

    fn find_conflict(&self, (host, claimant): Claim<'a>) -> Option<Conflict<'a>> {
        let permitted = self.reservations.permits(host, claimant);
        let refusal = |pattern, owner| match permitted {
            true => Conflict::Owned { pattern, owner },
            false => Conflict::Reserved,
        };
        if let Some(&owner) = self.owners.get(host) {
            return (!self.admits(host, claimant)).then(|| refusal(host, owner));
        }
        if let Some(wildcard) = wildcard_for(host)
            && let Some((&pattern, &owner)) = self.owners.get_key_value(wildcard.as_str())
            && self.reservations.permits(host, owner)
        {
            let came_first = permitted && self.predecessors.contains(&(wildcard, claimant));
            return (!came_first && !self.admits(pattern, claimant)).then(|| refusal(pattern, owner));
        }
        if !permitted {
            return Some(Conflict::Reserved);
        }
        self.covered_host(host, claimant)
    }

    /// Another namespace's host in the domain of `wildcard`. That namespace may want further names there.
    fn covered_host(&self, wildcard: &str, claimant: &str) -> Option<Conflict<'a>> {
        let domain: Vec<u8> = wildcard.strip_prefix("*.")?.bytes().rev().collect();
        self.by_domain
            .range(domain.clone()..)
            .take_while(|(name, _)| name.starts_with(&domain))
            .filter(|(name, _)| matches!(name.get(domain.len()), None | Some(b'.')))
            .map(|(_, &host)| (host, self.owners[host]))
            .find(|(host, owner)| !self.admits(host, claimant) && self.reservations.permits(wildcard, owner))
            .map(|(host, owner)| Conflict::Covers { host, owner })
    }
}

/// When the Ingress named its hosts. Unknown if it was edited since.
fn claim_time(ingress: &Ingress) -> Option<Timestamp> {
    let created = ingress.creation_timestamp().map(|time| time.0);
    created.filter(|_| ingress.metadata.generation <= Some(1))
}
