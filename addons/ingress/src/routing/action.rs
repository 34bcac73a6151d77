//! What a rule does: its filters and its weighted backends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::{HeaderValue, StatusCode};
use percent_encoding::percent_decode;

use super::backend::Backend;
use super::cors::Cors;
use super::options::canary::Canary;
use super::path::Matcher;
use super::rewrite::Rewrite;
use super::snippet::HeaderChange;
use super::template::{Facts, Template};

/// The default action fails every request.
#[derive(Default)]
pub struct Action {
    pub filters: Option<Arc<Filters>>,
    pub targets: Vec<Target>,
    /// For the whole exchange.
    pub timeout: Option<Duration>,
    pub retry: Option<Box<Retry>>,
    /// The Service in the `auth-url` of a Gateway's route.
    pub authenticator: Option<Arc<Backend>>,
    pub sampler: Sampler,
}

#[derive(Clone, Default)]
pub struct Target {
    pub weight: u32,
    /// `None` if the reference is invalid. Its share of the requests fails.
    pub backend: Option<Arc<Backend>>,
    pub filters: Option<Arc<Filters>>,
    /// The requests that it takes regardless of the weights.
    pub canary: Option<Arc<Canary>>,
}

pub struct Retry {
    pub codes: Vec<u16>,
    /// After the first one.
    pub attempts: usize,
    pub backoff: Duration,
    /// For each attempt.
    pub timeout: Option<Duration>,
}

#[derive(Default)]
pub struct Filters {
    pub request_headers: Vec<HeaderChange>,
    pub response_headers: Vec<HeaderChange>,
    pub redirect: Option<Redirect>,
    pub host: Option<Arc<Template>>,
    pub path: Option<PathChange>,
    pub mirrors: Vec<Mirror>,
    pub cors: Option<Arc<Cors>>,
}

pub struct Mirror {
    pub service: Arc<Backend>,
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
    Captures(Arc<Rewrite>),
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
    /// That of the first target.
    pub fn backend(&self) -> Option<&Arc<Backend>> {
        self.targets.first()?.backend.as_ref()
    }

    /// For a new connection or UDP session.
    pub fn next_backend(&self) -> Option<&Arc<Backend>> {
        self.next_target()?.backend.as_ref()
    }

    pub fn changes_path(&self) -> bool {
        let of_targets = self.targets.iter().flat_map(|target| &target.filters);
        self.filters
            .iter()
            .chain(of_targets)
            .any(|filters| filters.path.is_some())
    }

    /// The target that has the `pinned` endpoint, else a canary that takes the request, else one by weight.
    pub fn target_for(&self, facts: &Facts, pinned: Option<u64>, random: fn() -> u64) -> Option<&Target> {
        let endpoints = |target: &Target| target.backend.as_ref()?.endpoints().ok();
        let is_pinned = |target: &&Target| {
            pinned.is_some_and(|id| endpoints(target).is_some_and(|all| all.ids().contains(&id)))
        };
        let takes = |target: &&Target| {
            target
                .canary
                .as_ref()
                .is_some_and(|rule| endpoints(target).is_some() && rule.takes(facts, random()))
        };
        self.targets
            .iter()
            .find(is_pinned)
            .or_else(|| self.targets.iter().find(takes))
            .or_else(|| self.next_target())
    }

    /// `None` if no target has a weight.
    fn next_target(&self) -> Option<&Target> {
        if let [only] = &self.targets[..] {
            return (only.weight > 0).then_some(only);
        }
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
    /// The new path and query, unless it has a dot segment or is too long. What follows a prefix stays as it was sent.
    pub fn apply(&self, uri: &http::Uri, normalized: &[u8], matcher: &Matcher) -> Option<String> {
        let prefix = matcher.literal();
        let mut target = match self {
            Self::Captures(rewrite) => {
                return rewrite.apply(normalized, &matcher.groups(normalized), uri.query());
            }
            Self::Full(path) => path.clone(),
            Self::Prefix(path) => {
                [path.trim_end_matches('/'), after_prefix(uri.path(), prefix.len())].concat()
            }
        };
        if !target.starts_with('/') {
            target.insert(0, '/');
        }
        target.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
        Some(target)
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
    pub fn location(
        &self,
        facts: &Facts,
        listener_port: Option<u16>,
        matcher: &Matcher,
    ) -> Option<HeaderValue> {
        let (scheme, usual_port) = match self.https.unwrap_or(facts.https) {
            true => ("https", 443),
            false => ("http", 80),
        };
        let port = self.port.or(listener_port.filter(|_| self.https.is_none()));
        let port = port
            .filter(|port| *port != usual_port)
            .map(|port| format!(":{port}"))
            .unwrap_or_default();
        let target = self
            .path
            .as_ref()
            .and_then(|path| path.apply(&facts.head.uri, facts.path, matcher));
        let (host, target) = (
            self.host.as_deref().unwrap_or(facts.host),
            target.as_deref().unwrap_or(facts.target()),
        );
        format!("{scheme}://{host}{port}{target}")
            .into_bytes()
            .try_into()
            .ok()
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
            assert_eq!(
                change
                    .apply(&sent.parse().unwrap(), &[], &Matcher::prefix(prefix))
                    .unwrap(),
                expected
            );
        }
    }

    #[test]
    fn weights_hold_over_a_hundred_requests() {
        let targets = [0, 70, 30].map(|weight| Target {
            weight,
            ..Target::default()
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
