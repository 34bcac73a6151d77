//! Orders the claims on some hosts of one scope, for Ingresses and routes alike.
//!
//! Reservations come first, then the record, then what this process granted before. An object's age counts only if it
//! was never edited, because an old one can be changed to name any host. A recorded host stays with its owner until the
//! controller removes the entry, some time after the last object stopped naming it.

use std::collections::{BTreeMap, HashMap, HashSet};

use jiff::Timestamp;
use kube::api::ObjectMeta;

use super::hosts::wildcard_for;
use super::ownership::{Conflict, Guests, HostClaim, Owners, Standing};
use super::reservations::Reservations;

/// The owner of a host whose claims cannot be ordered.
pub(crate) const NOBODY: &str = "";

/// A host pattern and a namespace.
pub(crate) type Claim<'a> = (&'a str, &'a str);

/// The pattern that a refused claim waits for, and the earliest time at which the claim can have been made.
pub(crate) type Awaited = (String, Timestamp);

/// That an object names a host.
pub(crate) struct Mention<'a> {
    pub since: Option<Timestamp>,
    pub guests: Option<&'a Guests>,
    /// The object is served whoever owns the host.
    pub is_exempt: bool,
}

pub(crate) struct Election<'a> {
    reservations: &'a Reservations,
    /// Of the whole scope.
    pub owners: Owners,
    /// By host: who got it in this election, which may be `NOBODY`.
    pub winners: BTreeMap<&'a str, &'a str>,
    /// Oldest first, as are the mentions of each.
    claims: Vec<Claim<'a>>,
    mentions: HashMap<Claim<'a>, Vec<Mention<'a>>>,
    /// The mentions whose guests count for one host.
    guest_lists_max: usize,
    /// Wildcards with the namespaces that used their domain before them.
    predecessors: HashSet<(String, &'a str)>,
    conflicts: HashMap<Claim<'a>, Conflict>,
}

impl<'a> Election<'a> {
    /// `owners` has the hosts that are not decided again.
    pub(crate) fn new(owners: Owners, reservations: &'a Reservations, guest_lists_max: usize) -> Self {
        Self {
            reservations,
            owners,
            winners: BTreeMap::new(),
            claims: Vec::new(),
            mentions: HashMap::new(),
            guest_lists_max,
            predecessors: HashSet::new(),
            conflicts: HashMap::new(),
        }
    }

    /// The first step, for the oldest object first.
    pub(crate) fn add(&mut self, claim: Claim<'a>, mention: Mention<'a>) {
        let mentions = self.mentions.entry(claim).or_default();
        self.claims.extend(mentions.is_empty().then_some(claim));
        mentions.push(mention);
    }

    pub(crate) fn has(&self, claim: Claim<'a>) -> bool {
        self.mentions.contains_key(&claim)
    }

    /// The second step: grants claims that only a reservation can override.
    ///
    /// Entries of the record can disagree after a rollback. One that is in use wins, also if it `is_unserved`.
    pub(crate) fn settle(&mut self, mut claims: Vec<Claim<'a>>, is_unserved: impl Fn(&Claim<'a>) -> bool) {
        claims.sort_by_cached_key(|claim| !self.has(*claim) && !is_unserved(claim));
        for claim in claims {
            _ = self.present(claim, Standing::Settled);
        }
    }

    /// Lets a namespace add hosts under a settled wildcard that is newer than its own hosts there. Release 0.2 accepted
    /// such wildcards.
    pub(crate) fn admit_predecessors(&mut self) {
        let mut earlier = HashSet::new();
        for &(host, claimant) in &self.claims {
            if self.winners.get(host) == Some(&claimant)
                && earlier.insert(host)
                && let Some(wildcard) = wildcard_for(host)
                && !earlier.contains(wildcard.as_str())
                && self.winners.contains_key(wildcard.as_str())
            {
                self.predecessors.insert((wildcard, claimant));
            }
        }
    }

    /// The last step.
    pub(crate) fn decide(&mut self, was_granted: impl Fn(Claim) -> bool) {
        let mut claims = std::mem::take(&mut self.claims);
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
                Ok(true) if standing == Standing::New && self.since(claim).is_none() => {
                    unproven.insert(claim.0);
                }
                Err(conflict) if self.mentions[&claim].iter().any(|one| !one.is_exempt) => {
                    if let Conflict::Owned { pattern, .. } = &conflict {
                        undecided.extend(unproven.get(pattern.as_str()).copied());
                    }
                    self.conflicts.insert(claim, conflict);
                }
                _ => {}
            }
        }
        for claim in claims.into_iter().filter(|claim| undecided.contains(claim.0)) {
            self.winners.insert(claim.0, NOBODY);
            self.owners.release(claim.0);
            self.conflicts.insert(claim, Conflict::Undecided);
        }
    }

    /// Why `claimant` may not use `host`.
    pub(crate) fn conflict(&self, host: &'a str, claimant: &'a str) -> Option<Conflict> {
        self.conflicts.get(&(host, claimant)).cloned()
    }

    pub(crate) fn refused(&self) -> impl Iterator<Item = (Claim<'a>, Option<Awaited>)> {
        self.conflicts.iter().map(|(&claim, conflict)| match conflict {
            Conflict::Owned { pattern, .. } | Conflict::Covers { host: pattern, .. } => (
                claim,
                Some((pattern.clone(), self.since(claim).unwrap_or(Timestamp::MIN))),
            ),
            _ => (claim, None),
        })
    }

    fn since(&self, claim: Claim<'a>) -> Option<Timestamp> {
        self.mentions.get(&claim)?.first()?.since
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
        let mentions = self.mentions.get(&(host, namespace)).into_iter().flatten();
        let lists = mentions.filter_map(|one| one.guests).take(self.guest_lists_max);
        let is_granted = self
            .owners
            .claim(&claim, self.reservations, || lists.cloned().collect())?;
        self.winners.extend(is_granted.then_some((host, namespace)));
        Ok(is_granted)
    }
}

/// When an object named the hosts in its spec. Unknown if it was edited since.
pub(crate) fn claim_time(metadata: &ObjectMeta) -> Option<Timestamp> {
    let created = metadata.creation_timestamp.as_ref()?;
    (metadata.generation <= Some(1)).then_some(created.0)
}

/// By pattern: since when any claim has waited for it.
pub(crate) fn earliest<'a>(all: impl Iterator<Item = &'a Awaited>) -> HashMap<&'a str, Timestamp> {
    let mut awaited = HashMap::new();
    for (pattern, since) in all {
        let earliest = awaited.entry(pattern.as_str()).or_insert(*since);
        *earliest = Timestamp::min(*since, *earliest);
    }
    awaited
}
