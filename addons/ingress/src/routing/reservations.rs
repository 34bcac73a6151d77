//! Domains that an administrator has reserved for namespaces.

use std::collections::{BTreeMap, BTreeSet};

use super::hosts::domains_of;

/// As a domain, every host that no other entry covers. As a namespace, any.
pub const ANY: &str = "*";

#[derive(Clone, Debug, Default)]
pub struct Reservations {
    pub domains: BTreeMap<String, BTreeSet<String>>,
    /// Part of the setting is invalid, so any host may be reserved.
    pub incomplete: bool,
}

impl Reservations {
    /// The same as `permits` for a host that only a wildcard or a rule without a host would serve.
    pub(crate) fn permits_unlisted(&self, host: &str, namespace: &str) -> bool {
        !self.incomplete && self.permits(host, namespace)
    }

    /// The longest reserved domain that contains `host` decides.
    pub fn permits(&self, host: &str, namespace: &str) -> bool {
        if self.domains.is_empty() {
            return true;
        }
        let mut domains = domains_of(host).chain([ANY]);
        let reserved_for = domains.find_map(|domain| self.domains.get(domain));
        reserved_for.is_none_or(|namespaces| namespaces.contains(namespace) || namespaces.contains(ANY))
    }
}
