//! The hosts of all Ingresses, with their routes and certificates.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::HeaderValue;
use k8s_openapi::api::networking::v1::Ingress;
use keelson_client::Key;
use keelson_controller::Note;

use super::lookup::Lookup;
use super::record::Record;
use super::tenant::{Admitted, Tenants};
use super::unlisted::Unlisted;
use crate::routing::election::Awaited;
use crate::routing::hosts::wildcard_for;
use crate::routing::options::secrets::Reference;
use crate::routing::options::tls::ClientAuth;
use crate::routing::path::is_below_challenges;
use crate::routing::route::{Miss, Route, Search};
use crate::routing::settings::Settings;
use crate::routing::warnings::Warnings;

/// A map by host pattern, whose copies share their entries.
pub(crate) type ByHost<T> = rpds::HashTrieMapSync<String, T>;

/// A snapshot of all routes. Only the endpoints of its backends change after it is built.
#[derive(Clone, Default)]
pub struct Table {
    pub settings: Arc<Settings>,
    pub(super) sites: ByHost<Site>,
    /// The rules without a host. Like every list of routes, it is in order of precedence.
    pub(super) hostless: Arc<[Arc<Route>]>,
    /// By host: the routes of the namespaces that may answer ACME challenges for any host.
    pub(super) challenges: ByHost<Vec<Arc<Route>>>,
    /// The TLS Secret of every owned host pattern. The empty pattern has that of unlisted hosts.
    pub(super) certificates: ByHost<Option<Key>>,
    /// Whether any site asks for client certificates or passes TLS through.
    pub has_tls_options: bool,
    pub unlisted: Unlisted,
    pub tenants: Arc<Tenants>,
    pub owners: ByHost<Owner>,
    /// The record that `owners` was derived from.
    pub record: Arc<Record>,
    pub(super) reports: ByHost<Report>,
    pub(super) setting_warnings: Vec<Note>,
}

#[derive(Default)]
pub struct Site {
    pub(super) routes: Vec<Arc<Route>>,
    pub(super) has_protections: bool,
    /// The TLS Secrets of the owner's Ingresses that omit this host from `spec.tls`. One may cover it anyway.
    pub spare_secrets: Vec<Key>,
    /// The namespace whose rules without a host apply if no route matches.
    pub(super) fallback: Option<String>,
    /// The host whose routes apply, if this one has none and both have the same owner.
    pub(super) alias_of: Option<String>,
    /// Where `/` redirects to.
    pub app_root: Option<HeaderValue>,
    /// The same name with or without `www.` redirects here.
    pub(super) www_redirect: bool,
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
    pub(super) fn granted(&self) -> Option<&str> {
        self.is_named.then_some(&self.namespace)
    }
}

/// What compiling one host found besides its routes.
#[derive(Default)]
pub(super) struct Report {
    /// The owner, which may be `NOBODY`.
    pub holder: Option<String>,
    pub has_tls_options: bool,
    /// The namespaces that name the host and may not use it.
    pub excluded: BTreeMap<String, Option<Awaited>>,
    pub certificate_uses: Vec<CertificateUse>,
    /// The certificate is that of a wildcard which its namespace does not own.
    pub inherits_certificate: bool,
    pub warnings: Warnings,
}

/// An accepted host of `spec.tls`.
pub struct CertificateUse {
    pub ingress: Arc<Ingress>,
    pub host: String,
    pub secret: Key,
}

impl Table {
    pub fn site(&self, host: &str) -> Option<&Site> {
        let site = self.by_host(&self.sites, host)?;
        self.alias_target(host, site)
            .map_or(Some(site), |target| self.sites.get(target))
    }

    fn alias_target<'a>(&self, host: &str, site: &'a Site) -> Option<&'a str> {
        let target = site.alias_of.as_deref().filter(|_| site.routes.is_empty())?;
        (self.owners.get(target)?.namespace == self.owners.get(host)?.namespace).then_some(target)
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
        // Whoever answers a challenge can get a certificate, so guests may not.
        let owner = is_below_challenges(path)
            .then(|| self.by_host(&self.owners, host))
            .flatten();
        let lookup = Lookup {
            only: owner.map(|owner| owner.namespace.as_str()),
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
        let target = self
            .sites
            .get(host)
            .and_then(|site| self.alias_target(host, site));
        let own = own.or_else(|| self.certificates.get(target?)?.as_ref());
        own.into_iter().chain(&self.settings.default_certificate)
    }

    /// A wildcard does not cover a name that is reserved for others.
    pub(super) fn by_host<'a, T>(&self, map: &'a ByHost<T>, host: &str) -> Option<&'a T> {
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
