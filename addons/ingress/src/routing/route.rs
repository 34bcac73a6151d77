//! One rule of the routing model, and the search for the rule that a request matches.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use kube::api::ObjectMeta;

use super::action::Action;
use super::conditions::Conditions;
use super::options::Options;
use super::path::{ACME_CHALLENGES, Matcher, is_challenge};
use super::reading::{ExpressionUse, Reading, backend_spellings};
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
    pub action: Arc<Action>,
    pub redirect_to_https: bool,
    /// A protection cannot be enforced, so every request is denied.
    pub blocked: bool,

    /// `None` for a default backend.
    pub reading: Option<Arc<Reading>>,
    pub expression_use: ExpressionUse,
}

impl Route {
    /// A route for every request, without a backend.
    pub fn new(source: Arc<dyn Source>, options: Arc<Options>) -> Self {
        Self {
            source,
            matcher: Matcher::Any,
            conditions: None,
            options,
            action: Arc::default(),
            redirect_to_https: false,
            blocked: false,

            reading: None,
            expression_use: ExpressionUse::None,
        }
    }

    /// The same rule, denying every request.
    pub(crate) fn closed(&self) -> Arc<Self> {
        Arc::new(Self {
            blocked: true,
            ..self.clone()
        })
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

    pub(crate) fn is_protected(&self) -> bool {
        self.blocked || !self.options.is_public()
    }

    /// Whether it refuses every client that `other` refuses.
    pub(crate) fn has_protections_of(&self, other: &Self) -> bool {
        self.blocked || !other.blocked && self.options.has_protections_of(&other.options)
    }

    /// Whether ingress-nginx matches more paths to this rule.
    pub(crate) fn is_wider_in_nginx(&self) -> bool {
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
            && !self.action.changes_path()
            && self.matcher.matches(path)
            && self
                .matcher
                .literal()
                .starts_with(ACME_CHALLENGES.trim_end_matches('/').as_bytes())
    }
}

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

    pub(crate) fn matches_reading(&mut self, route: &'a Route, as_expression: bool) -> bool {
        let (path, reading) = (self.path, route.reading.as_ref());
        reading.is_some_and(|reading| reading.matches(path, as_expression, |cost| self.spend(route, cost)))
    }

    /// Returns false if the route's namespace has used up its steps.
    pub(crate) fn spend(&mut self, route: &'a Route, cost: usize) -> bool {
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

/// The rule for `path`, or a stricter one of the same namespace that a backend may take the path for.
///
/// `find` gets a spelling, and the namespace if only its rules apply.
pub(crate) fn strictest_spelling<'a>(
    path: &[u8],
    find: impl Fn(&[u8], Option<&str>) -> Result<&'a Arc<Route>, Miss>,
) -> Result<&'a Arc<Route>, Miss> {
    let mut chosen = find(path, None)?;
    for spelling in backend_spellings(path) {
        match find(&spelling, Some(chosen.namespace())) {
            Err(Miss::NoRoute) => {}
            other => chosen = stricter(chosen, other?)?,
        }
    }
    Ok(chosen)
}

pub(crate) fn stricter<'a>(first: &'a Arc<Route>, second: &'a Arc<Route>) -> Result<&'a Arc<Route>, Miss> {
    if first.has_protections_of(second) {
        return Ok(first);
    }
    second
        .has_protections_of(first)
        .then_some(second)
        .ok_or(Miss::Ambiguous)
}
