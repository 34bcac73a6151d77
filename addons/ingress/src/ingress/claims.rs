//! Enters the hosts that Ingresses name in an election, and remembers the Ingress behind each claim.

use std::collections::{HashMap, HashSet};

use k8s_openapi::api::networking::v1::Ingress;

use super::index::Scope;
use super::table::{ByHost, Owner};
use super::tenant::{Admitted, Tenants};
use crate::routing::election::{Claim, Election, Mention, claim_time};
use crate::routing::hosts::{aliases, named_hosts, namespace};
use crate::routing::ownership::Owners;
use crate::routing::reservations::Reservations;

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
    pub election: Election<'a>,
    /// The oldest Ingress that makes each claim.
    claims: HashMap<Claim<'a>, &'a Ingress>,
    /// The claims that only refused Ingresses make.
    pub unserved: HashSet<Claim<'a>>,
}

impl<'a> Ownership<'a> {
    pub fn new(inputs: &Inputs<'a>) -> Self {
        let mut ownership = Self {
            election: Election::new(Owners::default(), inputs.reservations, usize::MAX),
            claims: HashMap::new(),
            unserved: HashSet::new(),
        };
        ownership.add_served(inputs);
        ownership.add_unserved(inputs);
        let Self {
            election, unserved, ..
        } = &mut ownership;
        election.settle(inputs.recorded.to_vec(), |claim| unserved.contains(claim));
        election.admit_predecessors();
        election
            .decide(|(host, claimant)| inputs.previous.get(host).and_then(Owner::granted) == Some(claimant));
        ownership
    }

    /// The oldest Ingress of `namespace` that names `host`.
    pub fn named_by(&self, host: &str, namespace: &str) -> Option<&'a Ingress> {
        let claims: &HashMap<Claim, &'a Ingress> = &self.claims;
        claims.get(&(host, namespace)).copied()
    }

    /// Whether `namespace` owns `pattern` or is its owner's guest.
    pub fn admits(&self, pattern: &str, namespace: &str) -> bool {
        self.election
            .owners
            .get(pattern)
            .is_some_and(|owner| owner.admits(namespace))
    }

    fn add_served(&mut self, inputs: &Inputs<'a>) {
        for Admitted { ingress, guests, .. } in inputs.served.iter().copied() {
            // An edit of the annotations leaves the generation as it is.
            let since = claim_time(&ingress.metadata).filter(|_| aliases(ingress).next().is_none());
            for host in named_hosts(ingress).filter(|host| inputs.scope.contains(*host)) {
                let claim = (host, namespace(ingress));
                let mention = Mention {
                    since,
                    guests: guests.as_ref(),
                    is_exempt: false,
                };
                self.election.add(claim, mention);
                self.claims.entry(claim).or_insert(ingress);
            }
        }
    }

    fn add_unserved(&mut self, inputs: &Inputs<'a>) {
        for claim @ (host, owner) in inputs.recorded.iter().copied() {
            if let Some(tenant) = inputs.tenants.get(owner).filter(|tenant| tenant.has_refusals())
                && inputs.reservations.permits(host, owner)
                && !self.claims.contains_key(&claim)
                && let Some(ingress) = tenant.refused_with(host)
            {
                self.claims.insert(claim, ingress);
                self.unserved.insert(claim);
            }
        }
    }
}
