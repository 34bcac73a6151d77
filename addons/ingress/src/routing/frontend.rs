//! One port of a Gateway: its listeners, and the routes that a host can reach through them.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use keelson_client::Key;
use parking_lot::RwLock;

use super::hosts::domains_of;
use super::ownership::HostOwner;
use super::path::is_below_challenges;
use super::route::{Miss, Route, Search, strictest_spelling};
use super::settings::Settings;
use super::template::Facts;

/// By the port on the node.
pub type Frontends = BTreeMap<u16, Arc<Frontend>>;

/// The routes of a Gateway by host pattern. A change replaces only the hosts that it concerns.
pub type VirtualHosts = Arc<RwLock<HashMap<String, Arc<VirtualHost>>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerProtocol {
    Http,
    Https,
    TlsPassthrough,
    TlsTerminate,
    Tcp,
    Udp,
}

/// What a client speaks first. Only listeners with the same transport can share a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Http,
    Tls,
    Tcp,
    Udp,
}

impl ListenerProtocol {
    pub fn transport(self) -> Transport {
        match self {
            Self::Http => Transport::Http,
            Self::Https | Self::TlsPassthrough | Self::TlsTerminate => Transport::Tls,
            Self::Tcp => Transport::Tcp,
            Self::Udp => Transport::Udp,
        }
    }
}

pub struct Frontend {
    pub gateway: Key,
    /// The namespaces that may use any host.
    pub exempt: HostOwner,
    /// The port that clients connect to.
    pub port: u16,
    pub transport: Transport,
    /// By host pattern.
    pub listeners: HashMap<String, Listener>,
    /// The listener that holds each host pattern among all ports of the Gateway.
    pub claims: Arc<HashMap<String, Listener>>,
    pub hosts: VirtualHosts,
    /// The Secret that the Gateway shows to backends.
    pub client_certificate: Option<Key>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Listener {
    pub id: Listeners,
    /// Of the Gateway or ListenerSet that declares it.
    pub namespace: String,
    pub hostname: String,
    pub protocol: ListenerProtocol,
    pub certificates: Vec<Key>,
    pub client_validation: Option<ClientValidation>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ClientValidation {
    /// ConfigMaps.
    pub authorities: Vec<Key>,
    pub is_required: bool,
}

/// Some of the 64 listeners of one parent: the Gateway, or one of its ListenerSets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listeners {
    pub parent: usize,
    pub mask: u64,
}

impl Listeners {
    pub fn overlaps(self, other: Self) -> bool {
        self.parent == other.parent && self.mask & other.mask != 0
    }
}

pub struct VirtualHost {
    /// In order of precedence.
    pub routes: Vec<(Listeners, Arc<Route>)>,
    pub owner: Option<HostOwner>,
}

/// Whether the pattern stands for one host.
pub fn is_exact(pattern: &str) -> bool {
    !pattern.is_empty() && !pattern.starts_with('*')
}

/// The patterns that cover `host`, the most specific first. A wildcard stands for any number of labels.
fn patterns_of(host: &str) -> impl Iterator<Item = Cow<'_, str>> {
    let above = domains_of(host).filter(|domain| domain.len() < host.len());
    let exact = (!host.is_empty()).then_some(host.into());
    exact
        .into_iter()
        .chain(above.map(|domain| ["*.", domain].concat().into()))
        .chain(["".into()])
}

impl Frontend {
    pub fn listener(&self, host: &str) -> Option<&Listener> {
        patterns_of(host).find_map(|pattern| self.listeners.get(&*pattern))
    }

    /// Whoever answers a host's challenges gets a certificate for it. If a listener on any port names the host, only the
    /// namespaces of the Gateway, of that listener and of its routes for the host may.
    pub fn permits_challenges(&self, host: &str, namespace: &str) -> bool {
        let Some(claim) = patterns_of(host).find_map(|pattern| self.claims.get(&*pattern)) else {
            return true;
        };
        let has_route = |pattern: Cow<str>| {
            self.hosts.read().get(&*pattern).is_some_and(|found| {
                let mut routes = found.routes.iter();
                routes
                    .any(|(listeners, route)| listeners.overlaps(claim.id) && route.namespace() == namespace)
            })
        };
        namespace == self.gateway.namespace
            || namespace == claim.namespace
            || patterns_of(host).any(has_route)
    }

    /// Without `request`, returns the route of a connection or datagram.
    pub fn route(
        &self,
        listener: &Listener,
        host: &str,
        request: Option<&Facts>,
        settings: &Settings,
    ) -> Result<Arc<Route>, Miss> {
        let mut covering = Vec::new();
        for pattern in patterns_of(host) {
            covering.extend(
                self.hosts
                    .read()
                    .get(&*pattern)
                    .map(|found| (pattern == host, found.clone())),
            );
        }
        let owner = covering
            .iter()
            .find_map(|(_, found)| found.owner.as_ref())
            .filter(|_| !is_exact(&listener.hostname));
        let path = request.map_or(&[][..], |facts| facts.path);
        // Whoever answers a challenge can get a certificate, so guests may not.
        let admits = |owner: &HostOwner, namespace: &str| match is_below_challenges(path) {
            true => owner.namespace == namespace,
            false => owner.admits(namespace),
        };
        let may_serve = |namespace: &str, is_named: bool| {
            let is_exempt = namespace == listener.namespace || admits(&self.exempt, namespace);
            (is_named || settings.reservations.permits_unlisted(host, namespace))
                && (is_exempt || owner.is_none_or(|owner| admits(owner, namespace)))
                && (!is_below_challenges(path) || self.permits_challenges(host, namespace))
        };
        let found = strictest_spelling(path, |path, only| {
            let mut search = Search::new(path);
            for (is_named, found) in &covering {
                for (listeners, route) in &found.routes {
                    if listeners.overlaps(listener.id)
                        && only.is_none_or(|only| only == route.namespace())
                        && request.is_none_or(|facts| search.matches_request(route, facts))
                        && may_serve(route.namespace(), *is_named)
                    {
                        return Ok(route);
                    }
                }
            }
            Err(search.miss())
        });
        found.cloned()
    }
}
