//! The routing table, and how it is derived from API objects. No I/O.

pub mod backend;
pub mod compile;
pub mod options;
pub mod ownership;
pub mod path;
pub mod settings;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use keelson_client::Key;
use keelson_controller::Note;

use backend::{Backend, Port};
use options::Options;
use path::Matcher;
use settings::Settings;

/// A snapshot of all routes. Only the endpoints of its backends change after it is built.
#[derive(Default)]
pub struct Table {
    pub settings: Settings,
    /// Routes by host pattern, in order of precedence. The empty pattern holds the rules without a host.
    routes: HashMap<String, Vec<Arc<Route>>>,
    /// The TLS Secret of every owned host pattern.
    certificates: HashMap<String, Option<Key>>,
    pub backends: BTreeMap<(Key, Port), Arc<Backend>>,
    /// The Ingresses of our classes, oldest first.
    pub ingresses: Vec<Arc<Ingress>>,
    /// The namespace that owns each host pattern.
    pub owners: BTreeMap<String, String>,
    pub certificate_uses: Vec<CertificateUse>,
    pub warnings: Vec<Note>,
}

pub struct Route {
    pub ingress: Arc<Ingress>,
    pub matcher: Matcher,
    pub options: Arc<Options>,
    /// `None` if the rule is unusable.
    pub backend: Option<Arc<Backend>>,
    pub redirect_to_https: bool,
    /// An access restriction cannot be enforced, so every request is denied.
    pub blocked: bool,
}

/// An accepted host of `spec.tls`.
pub struct CertificateUse {
    pub ingress: Arc<Ingress>,
    pub host: String,
    pub secret: Key,
}

impl Table {
    /// `host` is in lower case without a port, and `path` is normalized.
    pub fn route(&self, host: &str, path: &[u8]) -> Option<&Arc<Route>> {
        by_host(&self.routes, host)?
            .iter()
            .find(|route| route.matcher.matches(path))
    }

    pub fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.routes.values().flatten()
    }

    /// The Secrets that may serve a TLS server name, in order of precedence.
    pub fn secrets_for(&self, host: &str) -> impl Iterator<Item = &Key> {
        by_host(&self.certificates, host)
            .into_iter()
            .flatten()
            .chain(&self.settings.default_certificate)
    }
}

fn by_host<'a, T>(map: &'a HashMap<String, T>, host: &str) -> Option<&'a T> {
    map.get(host)
        .or_else(|| map.get(&wildcard_for(host)?))
        .or_else(|| map.get(""))
}

/// The wildcard pattern that covers `host`. A wildcard stands for exactly one label.
pub fn wildcard_for(host: &str) -> Option<String> {
    let (label, parent) = host.split_once('.')?;
    (!label.is_empty()).then(|| format!("*.{parent}"))
}

#[cfg(test)]
pub mod tests;
