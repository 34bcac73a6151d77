//! The routing table, and how it is derived from API objects. No I/O.

pub mod action;
pub mod authenticators;
pub mod backend;
pub mod compile;
pub mod conditions;
pub mod configuration;
pub mod cross_origin;
pub mod expression;
pub mod frontend;
pub mod hosts;
mod index;
mod lookup;
pub mod nginx;
pub mod options;
pub mod ownership;
pub mod path;
pub mod protection;
pub mod proxy_ports;
pub mod quota;
mod reading;
pub mod record;
mod report;
mod reservations;
pub mod rewrite;
pub mod route;
mod rules;
pub mod settings;
pub mod snippet;
pub mod template;
pub mod tenant;
mod unlisted;
pub mod values;
pub mod warnings;

use std::sync::Arc;

use http::HeaderValue;
use k8s_openapi::api::networking::v1::Ingress;
use keelson_client::Key;
use keelson_controller::Note;

use compile::Tenants;
use hosts::wildcard_for;
use lookup::Lookup;
use options::secrets::Reference;
use options::tls::ClientAuth;
pub use path::ACME_CHALLENGES;
use record::Record;
use report::Report;
use route::Search;
pub use route::{Alternative, Miss, Route};
use settings::Settings;
use tenant::Admitted;
use unlisted::Unlisted;

/// A map by host pattern, whose copies share their entries.
pub(crate) type ByHost<T> = rpds::HashTrieMapSync<String, T>;

/// A snapshot of all routes. Only the endpoints of its backends change after it is built.
#[derive(Clone, Default)]
pub struct Table {
    pub settings: Arc<Settings>,
    sites: ByHost<Site>,
    /// The rules without a host. Like every list of routes, it is in order of precedence.
    hostless: Arc<[Arc<Route>]>,
    /// By host: the routes of the namespaces that may answer ACME challenges for any host.
    challenges: ByHost<Vec<Arc<Route>>>,
    /// The TLS Secret of every owned host pattern. The empty pattern has that of unlisted hosts.
    certificates: ByHost<Option<Key>>,
    /// Whether any site asks for client certificates or passes TLS through.
    pub has_tls_options: bool,
    pub unlisted: Unlisted,
    pub tenants: Arc<Tenants>,
    pub owners: ByHost<Owner>,
    /// The record that `owners` was derived from.
    pub record: Arc<Record>,
    reports: ByHost<Report>,
    setting_warnings: Vec<Note>,
}

#[derive(Default)]
pub struct Site {
    routes: Vec<Arc<Route>>,
    has_protections: bool,
    /// The TLS Secrets of the owner's Ingresses that omit this host from `spec.tls`. One may cover it anyway.
    pub spare_secrets: Vec<Key>,
    /// The namespace whose rules without a host apply if no route matches.
    fallback: Option<String>,
    /// Where `/` redirects to.
    pub app_root: Option<HeaderValue>,
    /// The same name with or without `www.` redirects here.
    www_redirect: bool,
    /// Applies to all routes, besides their own.
    pub client_auth: Option<Arc<ClientAuth>>,
    pub asks_for_certificate: bool,
    /// The route whose backend gets the host's TLS connections as they are, if the table `has_tls_options`.
    pub passthrough: Option<Arc<Route>>,
}

pub struct Owner {
    pub namespace: String,
    /// Whether one of its Ingresses still names the host.
    pub is_named: bool,
    /// Whether that Ingress is within the namespace's limits.
    pub is_served: bool,
}

impl Owner {
    /// The namespace that keeps the host in the next table, even without an entry in the record.
    fn granted(&self) -> Option<&str> {
        self.is_named.then_some(&self.namespace)
    }
}

/// An accepted host of `spec.tls`.
pub struct CertificateUse {
    pub ingress: Arc<Ingress>,
    pub host: String,
    pub secret: Key,
}

impl Table {
    pub fn site(&self, host: &str) -> Option<&Site> {
        self.by_host(&self.sites, host)
    }

    /// The host that `host` redirects to. It must have no rules, and must not belong to another namespace.
    pub fn www_redirect(&self, host: &str) -> Option<String> {
        if self.sites.is_empty() || self.sites.get(host).is_some_and(|site| !site.routes.is_empty()) {
            return None;
        }
        let target = host
            .strip_prefix("www.")
            .map_or_else(|| ["www.", host].concat(), str::to_owned);
        self.sites.get(&target).filter(|site| site.www_redirect)?;
        let namespace = &self.owners.get(&target)?.namespace;
        let is_entitled = match self.by_host(&self.owners, host) {
            Some(owner) => owner.namespace == *namespace,
            None => self.unlisted.may_serve(&self.settings, namespace, host),
        };
        (is_entitled && !self.challenges.contains_key(host)).then_some(target)
    }

    pub fn admitted(&self) -> impl Iterator<Item = &Admitted> {
        self.tenants
            .values()
            .flat_map(|tenant| &tenant.admitted)
            .map(Arc::as_ref)
    }

    /// The Secrets that annotations name.
    pub fn references(&self) -> impl Iterator<Item = (&Admitted, &Reference)> {
        self.admitted()
            .flat_map(|one| one.options.references().map(move |reference| (one, reference)))
    }

    /// `host` is in lower case without a port, and `path` is normalized.
    pub fn route(&self, host: &str, path: &[u8]) -> Result<&Arc<Route>, Miss> {
        let mut search = Search::new(path);
        if !self.challenges.is_empty()
            && let Some(challenges) = self.challenges.get(host)
            && let Some(route) = challenges.iter().find(|route| search.matches(route))
        {
            return Ok(route);
        }
        let site = self.site(host);
        let lookup = Lookup {
            lists: [site.map_or(&[], |site| &site.routes), &self.hostless],
            is_listed: site.is_some(),
            like_nginx: self.settings.defaults.like_nginx,
            has_protections: site.is_some_and(|site| site.has_protections),
        };
        lookup.find(path, |route| match site {
            Some(site) => site.fallback.as_deref() == Some(route.namespace()),
            None => self.unlisted.may_serve(&self.settings, route.namespace(), host),
        })
    }

    /// The Secrets that may serve a TLS server name, in order of precedence.
    pub fn secrets_for(&self, host: &str) -> impl Iterator<Item = &Key> {
        let own = match self.by_host(&self.certificates, host) {
            Some(secret) => secret.as_ref(),
            None => {
                let secret = self.certificates.get("").and_then(Option::as_ref);
                secret.filter(|secret| self.unlisted.may_serve(&self.settings, &secret.namespace, host))
            }
        };
        own.into_iter().chain(&self.settings.default_certificate)
    }

    /// A wildcard does not cover a name that is reserved for others.
    fn by_host<'a, T>(&self, map: &'a ByHost<T>, host: &str) -> Option<&'a T> {
        // This map hashes a key even when it is empty.
        if map.is_empty() {
            return None;
        }
        map.get(host).or_else(|| {
            let wildcard = wildcard_for(host)?;
            let entry = map.get(&wildcard)?;
            let owner = self.owners.get(&wildcard);
            let covers = owner.is_none_or(|owner| {
                self.settings
                    .reservations
                    .permits_unlisted(host, &owner.namespace)
            });
            covers.then_some(entry)
        })
    }
}

#[cfg(test)]
mod incremental_tests;
#[cfg(test)]
mod isolation_tests;
#[cfg(test)]
mod reading_tests;
#[cfg(test)]
pub mod tests;
