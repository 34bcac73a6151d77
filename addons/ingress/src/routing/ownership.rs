//! Decides which namespace owns each host.
//!
//! The first namespace to name a host keeps it for as long as one of its Ingresses names it. Age alone would let an old
//! Ingress be edited to take any host, so the controller records the owners, and recorded owners come first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt;

use super::wildcard_for;

/// Lists the namespaces, or `*`, that may also use the hosts of the annotated Ingress.
pub const SHARE_ANNOTATION: &str = "ingress.keelson.io/share-hosts-with";
/// The ConfigMap in the add-on's namespace that records the owners.
pub const RECORD: &str = "host-owners";

/// The key of a host in the record. ConfigMap keys cannot contain `*`, and hosts cannot contain `_`.
pub fn record_key(host: &str) -> String {
    host.replace('*', "_")
}

pub fn namespace(ingress: &Ingress) -> &str {
    ingress.metadata.namespace.as_deref().unwrap_or_default()
}

/// The host of each rule; empty for a rule without one.
pub fn rule_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    rules.map(|rule| rule.host.as_deref().unwrap_or_default())
}

/// Each TLS host with the name of its Secret. An entry without hosts applies to the hosts that no entry names.
pub fn tls_hosts(ingress: &Ingress) -> BTreeMap<&str, Option<&str>> {
    let mut hosts = BTreeMap::new();
    for tls in ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
        let secret = tls.secret_name.as_deref().filter(|name| !name.is_empty());
        let named = tls.hosts.as_deref().unwrap_or_default();
        hosts.extend(named.iter().map(|host| (host.as_str(), secret)));
        if named.is_empty() {
            let catch_all = rule_hosts(ingress).next().is_none().then_some("");
            for host in rule_hosts(ingress).chain(catch_all) {
                hosts.entry(host).or_insert(secret);
            }
        }
    }
    hosts
}

#[derive(Default)]
pub struct Ownership<'a> {
    pub owners: BTreeMap<&'a str, &'a str>,
    /// Host, the namespace that offers it, and the namespace it is offered to.
    shares: BTreeSet<(&'a str, &'a str, &'a str)>,
}

impl<'a> Ownership<'a> {
    /// `ingresses` are ordered oldest first.
    pub fn new(ingresses: &'a [Arc<Ingress>], record: &BTreeMap<String, String>) -> Self {
        let mut ownership = Self::default();
        let mut claims = Vec::new();
        for ingress in ingresses {
            let claimant = namespace(ingress);
            let guests = ingress
                .annotations()
                .get(SHARE_ANNOTATION)
                .into_iter()
                .flat_map(|list| list.split(','));
            for host in rule_hosts(ingress)
                .chain(tls_hosts(ingress).into_keys())
                .filter(|host| !host.is_empty())
            {
                ownership
                    .shares
                    .extend(guests.clone().map(|guest| (host, claimant, guest.trim())));
                if record
                    .get(&record_key(host))
                    .is_some_and(|owner| owner == claimant)
                {
                    ownership.owners.insert(host, claimant);
                }
                claims.push((host, claimant));
            }
        }
        for (host, claimant) in claims {
            if ownership.conflict(host, claimant).is_none() {
                ownership.owners.entry(host).or_insert(claimant);
            }
        }
        ownership
    }

    /// The host pattern and its owner that keep `claimant` from using `host`, if any.
    pub fn conflict(&self, host: &str, claimant: &str) -> Option<(&'a str, &'a str)> {
        let owned = |pattern: &str| self.owners.get_key_value(pattern);
        let (&pattern, &owner) = owned(host).or_else(|| owned(&wildcard_for(host)?))?;
        let shared = [claimant, "*"]
            .into_iter()
            .any(|guest| self.shares.contains(&(pattern, owner, guest)));
        (owner != claimant && !shared).then_some((pattern, owner))
    }
}
