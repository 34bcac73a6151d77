//! One rule of the routing model, and the search for the rule that a request matches.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::Uri;
use k8s_openapi::api::networking::v1::Ingress;
use kube::api::ObjectMeta;

use super::action::{Action, ServicePort};
use super::backend::Backend;
use super::conditions::Conditions;
use super::options::Options;
use super::options::canary::Canary;
use super::path::{ACME_CHALLENGES, Matcher, is_challenge};
use super::reading::{ExpressionUse, Reading};
use super::rewrite::Rewrite;
use super::template::Facts;
use crate::limits::MATCH_STEPS_MAX;

/// The object that a route was compiled from.
pub trait Source: Send + Sync {
    fn metadata(&self) -> &ObjectMeta;

    /// `None` for the Gateway API, whose kinds share one type.
    fn kind(&self) -> Option<&'static str> {
        None
    }
}

impl Source for Ingress {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn kind(&self) -> Option<&'static str> {
        Some("Ingress")
    }
}

#[derive(Clone)]
pub struct Route {
    pub source: Arc<dyn Source>,
    pub matcher: Matcher,
    pub conditions: Option<Arc<Conditions>>,
    pub options: Arc<Options>,
    /// A Gateway route has this in place of the following fields.
    pub action: Option<Arc<Action>>,
    /// `None` if the rule is unusable.
    pub backend: Option<Arc<Backend>>,
    pub rewrite: Option<Arc<Rewrite>>,
    pub redirect_to_https: bool,
    /// A protection cannot be enforced, so every request is denied.
    pub blocked: bool,
    pub canary: Option<Arc<Alternative>>,
    /// `None` for a default backend.
    pub reading: Option<Arc<Reading>>,
    pub expression_use: ExpressionUse,
}

/// The backend of a canary Ingress, and which requests it takes.
pub struct Alternative {
    pub backend: Arc<Backend>,
    pub rule: Arc<Canary>,
}

impl Route {
    /// A route for every request, without a backend.
    pub fn new(source: Arc<dyn Source>, options: Arc<Options>) -> Self {
        Self {
            source,
            matcher: Matcher::Any,
            conditions: None,
            options,
            action: None,
            backend: None,
            rewrite: None,
            redirect_to_https: false,
            blocked: false,
            canary: None,
            reading: None,
            expression_use: ExpressionUse::None,
        }
    }

    pub fn namespace(&self) -> &str {
        self.source.metadata().namespace.as_deref().unwrap_or_default()
    }

    pub fn name(&self) -> &str {
        self.source.metadata().name.as_deref().unwrap_or_default()
    }

    /// The kind of the object behind a rule that serves HTTP.
    pub fn kind(&self) -> &'static str {
        self.source
            .kind()
            .unwrap_or(if self.is_grpc() { "GRPCRoute" } else { "HTTPRoute" })
    }

    pub(super) fn is_protected(&self) -> bool {
        self.blocked || !self.options.is_public()
    }

    /// Whether it refuses every client that `other` refuses.
    pub(super) fn has_protections_of(&self, other: &Self) -> bool {
        self.blocked || !other.blocked && self.options.has_protections_of(&other.options)
    }

    /// Whether ingress-nginx matches more paths to this rule.
    pub(super) fn is_wider_in_nginx(&self) -> bool {
        self.reading
            .as_ref()
            .is_some_and(|reading| reading.is_wider(self.expression_use != ExpressionUse::None))
    }

    pub fn is_grpc(&self) -> bool {
        self.conditions.as_ref().is_some_and(|conditions| conditions.grpc)
    }

    /// Whether `path` is an ACME challenge, and this rule exists only to answer such.
    pub(crate) fn solves_challenge(&self, path: &[u8]) -> bool {
        is_challenge(path)
            && self.rewrite.is_none()
            && self.matcher.matches(path)
            && self
                .matcher
                .literal()
                .starts_with(ACME_CHALLENGES.trim_end_matches('/').as_bytes())
    }

    /// The backend for a new connection or UDP session.
    pub fn next_service(&self) -> Option<&ServicePort> {
        self.action.as_ref()?.next_target()?.service.as_deref()
    }

    /// The target for the backend, if the route rewrites it.
    pub fn rewritten(&self, path: &[u8], query: Option<&str>) -> Result<Option<Uri>, InvalidTarget> {
        let Some(rewrite) = &self.rewrite else {
            return Ok(None);
        };
        let target = rewrite.apply(path, &self.matcher.groups(path), query);
        target
            .and_then(|target| target.parse().ok())
            .map(Some)
            .ok_or(InvalidTarget)
    }
}

/// A rewritten path has a dot segment, or is too long.
pub struct InvalidTarget;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    NoRoute,
    /// Matching the path against a namespace's expressions would take too long.
    TooCostly,
    /// The path can be read as that of two rules with different protections.
    Ambiguous,
}

/// The matching of one request's path. A namespace that uses up its steps matches nothing more, so that the request does
/// not reach a less restricted route.
pub struct Search<'a> {
    path: &'a [u8],
    steps: BTreeMap<&'a str, usize>,
}

impl<'a> Search<'a> {
    pub fn new(path: &'a [u8]) -> Self {
        Self {
            path,
            steps: BTreeMap::new(),
        }
    }

    pub fn matches(&mut self, route: &'a Route) -> bool {
        self.spend(route, route.matcher.cost(self.path)) && route.matcher.matches(self.path)
    }

    /// Also checks the route's conditions.
    pub fn matches_request(&mut self, route: &'a Route, facts: &Facts) -> bool {
        self.matches(route)
            && route
                .conditions
                .as_ref()
                .is_none_or(|all| all.hold(facts, |cost| self.spend(route, cost)))
    }

    pub(super) fn matches_reading(&mut self, route: &'a Route, as_expression: bool) -> bool {
        let (path, reading) = (self.path, route.reading.as_ref());
        reading.is_some_and(|reading| reading.matches(path, as_expression, |cost| self.spend(route, cost)))
    }

    /// Returns false if the route's namespace has used up its steps.
    pub(super) fn spend(&mut self, route: &'a Route, cost: usize) -> bool {
        if cost == 0 && self.steps.is_empty() {
            return true;
        }
        let steps = self.steps.entry(route.namespace()).or_default();
        *steps = steps.saturating_add(cost);
        *steps <= MATCH_STEPS_MAX
    }

    pub fn miss(&self) -> Miss {
        match self.steps.values().any(|steps| *steps > MATCH_STEPS_MAX) {
            true => Miss::TooCostly,
            false => Miss::NoRoute,
        }
    }
}
