//! Decides whose rules and certificates without a host may answer for a host that no Ingress lists.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::hosts::domains_of;
use super::settings::Settings;

#[derive(Default)]
pub struct Unlisted {
    /// The namespaces that served unlisted hosts before that was restricted. They keep doing so.
    pub established: BTreeSet<String>,
    /// The domains that have owned hosts, each with its namespace if there is only one.
    domains: HashMap<String, Option<String>>,
}

impl Unlisted {
    pub fn new(established: BTreeSet<String>, owners: &BTreeMap<&str, &str>) -> Self {
        let mut domains = HashMap::new();
        for (&host, &owner) in owners {
            let parent = host.split_once('.').map(|(_, parent)| parent);
            let domain = parent.filter(|parent| parent.contains('.')).unwrap_or(host);
            let sole = domains
                .entry(domain.to_owned())
                .or_insert_with(|| Some(owner.to_owned()));
            sole.take_if(|sole| sole.as_str() != owner);
        }
        Self { established, domains }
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
            && (self.established.contains(namespace) || users.all(|sole| sole.as_deref() == Some(namespace)))
    }
}
