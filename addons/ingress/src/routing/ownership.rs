//! Decides which namespace owns a host. The Ingresses together are one scope of ownership, and so is each Gateway.
//!
//! Only an `Election` presents claims.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keelson_machinery::names::is_dns1123_label;

use super::hosts::{backwards, wildcard_for};
use super::reservations::{ANY, Reservations};
use crate::limits::GUESTS_MAX;

/// Lists the namespaces, or `*`, that may also use the hosts of the annotated object.
pub const SHARE_ANNOTATION: &str = "ingress.keelson.io/share-hosts-with";

/// A list of namespaces from an annotation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Guests(Arc<str>);

impl Guests {
    pub fn parse(list: &str) -> Self {
        let names = list.split(',').take(GUESTS_MAX).map(str::trim);
        let names = names.filter(|name| *name == ANY || is_dns1123_label(name).is_empty());
        Self(Vec::from_iter(names).join(",").into())
    }

    pub fn contains(&self, namespace: &str) -> bool {
        self.0.split(',').any(|guest| guest == namespace || guest == ANY)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct HostOwner {
    pub namespace: String,
    pub guests: BTreeSet<Guests>,
}

impl HostOwner {
    pub fn admits(&self, namespace: &str) -> bool {
        self.namespace == namespace || self.guests.iter().any(|list| list.contains(namespace))
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Standing {
    /// Only a reservation takes the host away.
    Settled,
    /// It was granted before, but yields to settled claims on related hosts.
    Granted,
    New,
}

pub(super) struct HostClaim<'a> {
    pub host: &'a str,
    pub namespace: &'a str,
    pub standing: Standing,
    /// The namespace used the domain before its wildcard had an owner. Release 0.2 accepted such wildcards.
    pub precedes_wildcard: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    #[error("namespace {owner} owns {pattern}")]
    Owned { pattern: String, owner: String },
    #[error("namespace {owner} owns {host} in that domain")]
    Covers { host: String, owner: String },
    #[error("its domain is reserved for other namespaces")]
    Reserved,
    #[error("no new host is accepted while the setting reserved-domains is invalid")]
    InvalidReservations,
    #[error("another namespace names it too, and it is unknown which came first; one must withdraw")]
    Undecided,
}

/// The owners of one scope, by the host pattern spelled backwards.
#[derive(Default)]
pub struct Owners(BTreeMap<String, HostOwner>);

impl Owners {
    pub fn get(&self, host: &str) -> Option<&HostOwner> {
        self.0.get(&backwards(host))
    }

    pub fn release(&mut self, host: &str) -> Option<HostOwner> {
        self.0.remove(&backwards(host))
    }

    /// The hosts whose namespace `selects` accepts.
    pub fn hosts(&self, selects: impl Fn(&str) -> bool) -> impl Iterator<Item = String> {
        let selected = self.0.iter().filter(move |(_, owner)| selects(&owner.namespace));
        selected.map(|(key, _)| backwards(key))
    }

    /// Returns true if the claimant becomes the owner, and false if the present owner admits it.
    pub(super) fn claim(
        &mut self,
        claim: &HostClaim,
        reservations: &Reservations,
        guests: impl FnOnce() -> BTreeSet<Guests>,
    ) -> Result<bool, Conflict> {
        let HostClaim {
            host,
            namespace,
            standing,
            ..
        } = *claim;
        let is_permitted = reservations.permits(host, namespace);
        let ask = |pattern: &str, owner: &HostOwner| match (owner.admits(namespace), is_permitted) {
            (true, _) => Ok(()),
            (false, true) => Err(Conflict::Owned {
                pattern: pattern.to_owned(),
                owner: owner.namespace.clone(),
            }),
            (false, false) => Err(Conflict::Reserved),
        };
        if let Some(owner) = self.get(host) {
            return ask(host, owner).map(|()| false);
        }
        let above = wildcard_for(host).and_then(|wildcard| Some((self.get(&wildcard)?, wildcard)));
        match above.filter(|(owner, _)| reservations.permits(host, &owner.namespace)) {
            _ if standing == Standing::Settled && is_permitted => {}
            Some(_) if claim.precedes_wildcard && is_permitted => {}
            Some((owner, wildcard)) if standing != Standing::Settled => ask(&wildcard, owner)?,
            _ if !is_permitted => return Err(Conflict::Reserved),
            _ => self.covered_host(claim, reservations).map_or(Ok(()), Err)?,
        }
        if standing == Standing::New && reservations.incomplete {
            return Err(Conflict::InvalidReservations);
        }
        self.0.insert(
            backwards(host),
            HostOwner {
                namespace: namespace.to_owned(),
                guests: guests(),
            },
        );
        Ok(true)
    }

    /// Another namespace's host in the domain of a claimed wildcard. That namespace may want further names there.
    fn covered_host(&self, claim: &HostClaim, reservations: &Reservations) -> Option<Conflict> {
        let domain = backwards(claim.host.strip_prefix("*.")?);
        // The slash follows the dot in ASCII.
        let below = self.0.range(format!("{domain}.")..format!("{domain}/"));
        let (key, owner) = self
            .0
            .get_key_value(&domain)
            .into_iter()
            .chain(below)
            .find(|(_, owner)| {
                !owner.admits(claim.namespace) && reservations.permits(claim.host, &owner.namespace)
            })?;
        Some(Conflict::Covers {
            host: backwards(key),
            owner: owner.namespace.clone(),
        })
    }
}
