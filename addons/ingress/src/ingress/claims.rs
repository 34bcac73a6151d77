//! Orders the claims of Ingresses on hosts, and keeps the outcome of each.
//!
//! Reservations come first, then the record, then what this process granted for its previous table. An Ingress's age counts
//! only if it was never edited, because an old one can be changed to name any host. A recorded host stays with its owner
//! until the controller removes the entry, some time after the last Ingress stopped naming it.

use std::collections::{BTreeMap, HashMap, HashSet};

use jiff::Timestamp;
use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt;

use super::index::Scope;
use super::table::{ByHost, Owner};
use super::tenant::Admitted;
use super::tenant::Tenants;
use crate::routing::hosts::{aliases, named_hosts, namespace, wildcard_for};
use crate::routing::ownership::{Conflict, Guests, HostClaim, Owners, Standing};
use crate::routing::reservations::Reservations;

/// The owner of a host whose claims cannot be ordered.
pub const NOBODY: &str = "";

/// A host pattern and a namespace.
type Claim<'a> = (&'a str, &'a str);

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
    decided: Owners,
    /// The oldest Ingress that makes each claim.
    claims: HashMap<Claim<'a>, &'a Ingress>,
    /// The claims that only refused Ingresses make.
    pub unserved: HashSet<Claim<'a>>,
    /// The lists of namespaces that each claimant invites.
    guests: HashMap<Claim<'a>, Vec<&'a Guests>>,
    /// Wildcards with the namespaces that used their domain before them. Release 0.2 accepted such wildcards.
    predecessors: HashSet<(String, &'a str)>,
    conflicts: HashMap<Claim<'a>, Conflict>,
}

impl<'a> Ownership<'a> {
    pub fn new(inputs: &Inputs<'a>) -> Self {
        let mut ownership = Self {
            reservations: inputs.reservations,
            owners: BTreeMap::new(),
            decided: Owners::default(),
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
    pub fn conflict(&self, host: &'a str, claimant: &'a str) -> Option<Conflict> {
        self.conflicts.get(&(host, claimant)).cloned()
    }

    /// The oldest Ingress of `namespace` that names `host`.
    pub fn named_by(&self, host: &str, namespace: &str) -> Option<&'a Ingress> {
        let claims: &HashMap<Claim, &'a Ingress> = &self.claims;
        claims.get(&(host, namespace)).copied()
    }

    /// The refused claims, each with the pattern that it waits for and the earliest time at which it can have been made.
    pub fn refused(&self) -> impl Iterator<Item = (Claim<'a>, Option<(String, Timestamp)>)> {
        self.conflicts.iter().map(|(&claim, conflict)| match conflict {
            Conflict::Owned { pattern, .. } | Conflict::Covers { host: pattern, .. } => {
                let since = claim_time(self.claims[&claim]).unwrap_or(Timestamp::MIN);
                (claim, Some((pattern.to_owned(), since)))
            }
            _ => (claim, None),
        })
    }

    /// Whether `namespace` owns `pattern` or is its owner's guest.
    pub fn admits(&self, pattern: &str, namespace: &str) -> bool {
        self.decided
            .get(pattern)
            .is_some_and(|owner| owner.admits(namespace))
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
        recorded
            .into_iter()
            .for_each(|claim| _ = self.present(claim, Standing::Settled));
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
        let (mut unproven, mut undecided) = (HashSet::new(), HashSet::<&str>::new());
        for &claim in &claims {
            let standing = if was_granted(claim) {
                Standing::Granted
            } else {
                Standing::New
            };
            match self.present(claim, standing) {
                Ok(true) if standing == Standing::New && claim_time(self.claims[&claim]).is_none() => {
                    unproven.insert(claim.0);
                }
                Ok(_) => {}
                Err(conflict) => {
                    if let Conflict::Owned { pattern, .. } = &conflict {
                        undecided.extend(unproven.get(pattern.as_str()).copied());
                    }
                    self.conflicts.insert(claim, conflict);
                }
            }
        }
        for claim in claims.into_iter().filter(|claim| undecided.contains(claim.0)) {
            self.owners.insert(claim.0, NOBODY);
            self.decided.release(claim.0);
            self.conflicts.insert(claim, Conflict::Undecided);
        }
    }

    fn present(&mut self, (host, namespace): Claim<'a>, standing: Standing) -> Result<bool, Conflict> {
        let precedes_wildcard =
            wildcard_for(host).is_some_and(|wildcard| self.predecessors.contains(&(wildcard, namespace)));
        let claim = HostClaim {
            host,
            namespace,
            standing,
            precedes_wildcard,
        };
        let lists = self.guests.get(&(host, namespace)).into_iter().flatten();
        let is_granted = self
            .decided
            .claim(&claim, self.reservations, || lists.copied().cloned().collect())?;
        self.owners.extend(is_granted.then_some((host, namespace)));
        Ok(is_granted)
    }
}

/// When the Ingress named its hosts. Unknown if it was edited since.
fn claim_time(ingress: &Ingress) -> Option<Timestamp> {
    let created = ingress.creation_timestamp().map(|time| time.0);
    // An edit of the annotations leaves the generation as it is.
    created.filter(|_| ingress.metadata.generation <= Some(1) && aliases(ingress).next().is_none())
}
