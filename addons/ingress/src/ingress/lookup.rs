//! Chooses among the Ingress rules of one host.
//!
//! Invariant: if the readings of a request lead to different rules of one namespace, it gets the rule that has the
//! protections of them all. If there is none, it is refused.

use std::sync::Arc;

use crate::routing::path::Matcher;
use crate::routing::reading::ExpressionUse;
use crate::routing::route::{Miss, Route, Search, stricter, strictest_spelling};

/// Lists of routes in order of precedence. The second applies if nothing in the first matches.
pub(super) struct Lookup<'a> {
    pub lists: [&'a [Arc<Route>]; 2],
    /// Open rules are read as in ingress-nginx too.
    pub like_nginx: bool,
    /// Whether the first list has a protected rule.
    pub has_protections: bool,
    /// For a listed host it is cheap to tell which routes apply, so the others' expressions are not run.
    pub is_listed: bool,
    /// If set, the rules of other namespaces do not apply.
    pub only: Option<&'a str>,
}

impl<'a> Lookup<'a> {
    /// `may_fall_back` selects the routes of the second list that apply.
    pub(super) fn find(
        &self,
        path: &[u8],
        may_fall_back: impl Fn(&Route) -> bool,
    ) -> Result<&'a Arc<Route>, Miss> {
        strictest_spelling(path, |path, namespace| {
            self.read(path, |list, route| {
                namespace
                    .or(self.only)
                    .is_none_or(|only| only == route.namespace())
                    && (list == 0 || may_fall_back(route))
            })
        })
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
