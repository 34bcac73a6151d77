//! Decides whose rules and certificates without a host may answer for a host that no Ingress lists.

use std::collections::BTreeSet;

use rpds::HashTrieMapSync as Map;

use crate::routing::hosts::domains_of;
use crate::routing::settings::Settings;

#[derive(Clone, Default)]
pub struct Unlisted {
    /// The namespaces that served unlisted hosts before that was restricted. They keep doing so.
    pub established: BTreeSet<String>,
    /// The domains that have owned hosts, each with their number by namespace.
    domains: Map<String, Map<String, isize>>,
}

impl Unlisted {
    /// Counts a host that `owner` gained or lost.
    pub(super) fn count(&mut self, host: &str, owner: &str, change: isize) {
        let parent = host.split_once('.').map(|(_, parent)| parent);
        let domain = parent.filter(|parent| parent.contains('.')).unwrap_or(host);
        let mut owners = self.domains.get(domain).cloned().unwrap_or_default();
        match owners.get(owner).unwrap_or(&0) + change {
            0 => _ = owners.remove_mut(owner),
            count => owners.insert_mut(owner.to_owned(), count),
        }
        match owners.is_empty() {
            true => _ = self.domains.remove_mut(domain),
            false => self.domains.insert_mut(domain.to_owned(), owners),
        }
    }

    pub fn may_set_certificate(&self, settings: &Settings, namespace: &str) -> bool {
        settings
            .hostless_namespaces
            .as_ref()
            .unwrap_or(&self.established)
            .contains(namespace)
    }

    pub fn may_serve(&self, settings: &Settings, namespace: &str, host: &str) -> bool {
        if let Some(chosen) = &settings.hostless_namespaces {
            return chosen.contains(namespace);
        }
        let mut users = domains_of(host).filter_map(|domain| self.domains.get(domain));
        settings.reservations.permits_unlisted(host, namespace)
            && (self.established.contains(namespace)
                || users.all(|owners| owners.size() == 1 && owners.contains_key(namespace)))
    }
}
