//! Chooses among the Ingress rules of one host.
//!
//! Invariant: if the readings of a request lead to different rules of one namespace, it gets the rule that has the
//! protections of them all. If there is none, it is refused.

use std::sync::Arc;

use super::path::Matcher;
use super::reading::{ExpressionUse, backend_spellings};
use super::route::{Miss, Route, Search};

/// Lists of routes in order of precedence. The second applies if nothing in the first matches.
pub(super) struct Lookup<'a> {
    pub lists: [&'a [Arc<Route>]; 2],
    /// Open rules are read as in ingress-nginx too.
    pub like_nginx: bool,
    /// Whether the first list has a protected rule.
    pub has_protections: bool,
    /// For a listed host it is cheap to tell which routes apply, so the others' expressions are not run.
    pub is_listed: bool,
}

impl<'a> Lookup<'a> {
    /// `may_fall_back` selects the routes of the second list that apply.
    pub(super) fn find(
        &self,
        path: &[u8],
        may_fall_back: impl Fn(&Route) -> bool,
    ) -> Result<&'a Arc<Route>, Miss> {
        let mut chosen = self.read(path, |list, route| list == 0 || may_fall_back(route))?;
        for spelling in backend_spellings(path) {
            let is_own = |list, route: &Route| {
                route.namespace() == chosen.namespace() && (list == 0 || may_fall_back(route))
            };
            match self.read(&spelling, is_own) {
                Err(Miss::NoRoute) => {}
                other => chosen = stricter(chosen, other?)?,
            }
        }
        Ok(chosen)
    }

    fn read(&self, path: &[u8], applies: impl Fn(usize, &Route) -> bool) -> Result<&'a Arc<Route>, Miss> {
        let mut search = Search::new(path);
        for (list, routes) in self.lists.into_iter().enumerate() {
            let candidates = routes
                .iter()
                .filter(|route| !self.is_listed || applies(list, route));
            let mut found = candidates
                .clone()
                .find(|route| search.matches(route) && applies(list, route));
            for route in candidates.take_while(|_| self.like_nginx) {
                let as_expression = route.expression_use == ExpressionUse::OwnNamespace;
                if found.is_none_or(|found| outranks(route, found, path))
                    && search.matches_reading(route, as_expression)
                    && applies(list, route)
                {
                    found = Some(route);
                }
            }
            let Some(found) = found else { continue };
            let earlier = self.lists[..list].iter().copied().flatten();
            let rivals = routes.iter().take_while(|_| list > 0 || self.has_protections);
            let mut chosen = found;
            for route in earlier.chain(rivals.filter(|route| outranks(route, found, path))) {
                if route.is_protected()
                    && route.namespace() == found.namespace()
                    && search.matches_reading(route, route.expression_use != ExpressionUse::None)
                {
                    chosen = stricter(chosen, route)?;
                }
            }
            return search.spend(found, 0).then_some(chosen).ok_or(Miss::TooCostly);
        }
        Err(search.miss())
    }
}

/// Whether ingress-nginx tries `route` before `found`. An exact match stands.
fn outranks(route: &Route, found: &Route, path: &[u8]) -> bool {
    let [rank, other] = [route, found].map(|one| one.reading.as_ref().map(|reading| reading.rank(path)));
    rank > other && !matches!(&found.matcher, Matcher::Exact(exact) if exact == path)
}

fn stricter<'a>(first: &'a Arc<Route>, second: &'a Arc<Route>) -> Result<&'a Arc<Route>, Miss> {
    if first.has_protections_of(second) {
        return Ok(first);
    }
    second
        .has_protections_of(first)
        .then_some(second)
        .ok_or(Miss::Ambiguous)
}
