//! What a rule of a Gateway route does: its filters and its weighted backends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::{HeaderValue, StatusCode};
use keelson_client::Key;
use parking_lot::RwLock;
use percent_encoding::percent_decode;
use rustls::pki_types::ServerName;

use super::backend::Backend;
use super::cross_origin::CrossOrigin;
use super::snippet::HeaderChange;
use super::template::Facts;

/// The default action fails every request.
#[derive(Default)]
pub struct Action {
    pub filters: Option<Arc<Filters>>,
    pub targets: Vec<Target>,
    /// For the whole exchange.
    pub timeout: Option<Duration>,
    pub sampler: Sampler,
}

pub struct Target {
    pub weight: u32,
    /// `None` if the reference is invalid. Its share of the requests fails.
    pub service: Option<Arc<ServicePort>>,
    pub filters: Option<Arc<Filters>>,
}

/// A backend with its BackendTLSPolicy. Both change without a new route.
pub struct ServicePort {
    pub backend: Arc<Backend>,
    pub verification: RwLock<Option<Arc<Verification>>>,
}

/// How a backend's certificate is checked.
#[derive(Debug)]
pub enum Verification {
    /// The policy cannot be enforced, so no connection is made.
    Impossible,
    Required {
        server_name: ServerName<'static>,
        /// ConfigMaps. Without any, the node's CAs apply.
        authorities: Vec<Key>,
        /// The certificate must have one of them.
        names: Vec<SubjectName>,
    },
}

#[derive(Clone, Debug)]
pub enum SubjectName {
    Host(String),
    Uri(String),
}

#[derive(Default)]
pub struct Filters {
    pub request_headers: Vec<HeaderChange>,
    pub response_headers: Vec<HeaderChange>,
    pub redirect: Option<Redirect>,
    pub host: Option<HeaderValue>,
    pub path: Option<PathChange>,
    pub mirrors: Vec<Mirror>,
    pub cross_origin: Option<CrossOrigin>,
}

pub struct Mirror {
    pub service: Arc<ServicePort>,
    pub numerator: u32,
    pub denominator: u32,
    pub sampler: Sampler,
}

pub struct Redirect {
    pub status: StatusCode,
    pub https: Option<bool>,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub path: Option<PathChange>,
}

/// The texts are percent-encoded.
pub enum PathChange {
    Full(String),
    Prefix(String),
}

/// Draws multiples of the golden ratio, which keep to the proportions even over a few requests.
#[derive(Default)]
pub struct Sampler(AtomicU64);

impl Sampler {
    fn below(&self, bound: u64) -> u64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let fraction = self.0.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
        ((u128::from(fraction) * u128::from(bound)) >> 64) as u64
    }
}

impl Action {
    /// `None` if no target has a weight.
    pub fn next_target(&self) -> Option<&Target> {
        let drawn = self
            .sampler
            .below(self.targets.iter().map(|target| u64::from(target.weight)).sum());
        let mut sum = 0;
        self.targets.iter().find(|target| {
            sum += u64::from(target.weight);
            drawn < sum
        })
    }
}

impl Mirror {
    pub fn takes_next(&self) -> bool {
        self.sampler.below(self.denominator.into()) < self.numerator.into()
    }
}

impl PathChange {
    /// The new path and query. `prefix` is the normalized prefix that matched; what follows it stays as it was sent.
    pub fn apply(&self, uri: &http::Uri, prefix: &[u8]) -> String {
        let mut target = match self {
            Self::Full(path) => path.clone(),
            Self::Prefix(path) => {
                [path.trim_end_matches('/'), after_prefix(uri.path(), prefix.len())].concat()
            }
        };
        if !target.starts_with('/') {
            target.insert(0, '/');
        }
        target.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
        target
    }
}

/// Skips what becomes the first `length` bytes when `path` is normalized.
fn after_prefix(path: &str, mut length: usize) -> &str {
    let (mut rest, mut previous) = (path.as_bytes(), None);
    while length > 0 && !rest.is_empty() {
        let is_escape = matches!(rest, [b'%', a, b, ..] if a.is_ascii_hexdigit() && b.is_ascii_hexdigit());
        let byte = percent_decode(rest).next();
        length -= usize::from(byte != Some(b'/') || byte != previous);
        (rest, previous) = (&rest[if is_escape { 3 } else { 1 }..], byte);
    }
    str::from_utf8(rest).unwrap_or_default()
}

impl Redirect {
    pub fn location(&self, facts: &Facts, listener_port: u16, prefix: &[u8]) -> Option<HeaderValue> {
        let (scheme, usual_port) = match self.https.unwrap_or(facts.https) {
            true => ("https", 443),
            false => ("http", 80),
        };
        let port = self.port.or(self.https.is_none().then_some(listener_port));
        let port = port
            .filter(|port| *port != usual_port)
            .map(|port| format!(":{port}"))
            .unwrap_or_default();
        let target = self.path.as_ref().map(|path| path.apply(&facts.head.uri, prefix));
        let (host, target) = (
            self.host.as_deref().unwrap_or(facts.host),
            target.as_deref().unwrap_or(facts.target()),
        );
        format!("{scheme}://{host}{port}{target}").try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_a_prefix_and_keeps_the_spelling_of_the_rest() {
        for (sent, prefix, replacement, expected) in [
            ("/foo/bar?a=%20", "/foo", "/xyz/", "/xyz/bar?a=%20"),
            ("/foo", "/foo", "", "/"),
            ("/foo/", "/foo", "/xyz", "/xyz/"),
            ("/bar", "", "/xyz", "/xyz/bar"),
            ("//f%6Fo//a/b%2Fc", "/foo/a", "/", "/b%2Fc"),
        ] {
            let change = PathChange::Prefix(replacement.to_owned());
            assert_eq!(change.apply(&sent.parse().unwrap(), prefix.as_bytes()), expected);
        }
    }

    #[test]
    fn weights_hold_over_a_hundred_requests() {
        let targets = [0, 70, 30].map(|weight| Target {
            weight,
            service: None,
            filters: None,
        });
        let action = Action {
            targets: targets.into(),
            ..Action::default()
        };
        let drawn = Vec::from_iter((0..100).map(|_| action.next_target().unwrap().weight));
        assert!(!drawn.contains(&0));
        assert!(drawn.iter().filter(|weight| **weight == 30).count().abs_diff(30) <= 1);
        assert!(Action::default().next_target().is_none());
    }
}
