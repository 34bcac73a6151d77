//! Keeps one refused write from holding back a workload's other writes.
//!
//! Normally writes of one kind share a plan, so that a cause that affects them all costs one request. A failure does not
//! say whether it concerns one object or all of them, so the next round also tries other objects.

use jiff::Timestamp;
use keelson_controller::{Action, Budget, Failure, Plan, Verb};

/// The most plans that `separate` makes. Each can cost a refused request.
const PLANS_MAX: usize = 16;

/// The failures of a key's previous round.
#[derive(Clone, Copy, Default)]
pub(crate) struct Refusals<'a> {
    failures: &'a [Failure],
    /// Differs from round to round.
    turn: usize,
}

impl<'a> Refusals<'a> {
    pub(crate) fn new(failures: &'a [Failure], now: Timestamp) -> Self {
        let turn = now.subsec_microsecond().unsigned_abs() as usize;
        Self { failures, turn }
    }

    /// A conflict is no refusal: it ends once the cache has caught up.
    fn all(self) -> impl Iterator<Item = &'a Failure> {
        self.failures.iter().filter(|failure| failure.code != 409)
    }

    pub(crate) fn any(self) -> bool {
        self.all().next().is_some()
    }

    /// Whether the stored status may lack the previous round's changes, also because of a conflict.
    pub(crate) fn has_failed_update(self) -> bool {
        self.failures.iter().any(|failure| failure.verb == Verb::Update)
    }

    /// After a refusal, gives another item the first place.
    pub(crate) fn rotate<T>(self, items: &mut [T]) {
        if self.any() && !items.is_empty() {
            items.rotate_left(self.turn % items.len());
        }
    }

    /// Only the `preparations`, if they write anything, so that `rest` sees their results. After a refusal it no longer
    /// waits for them.
    pub(crate) fn after(self, mut preparations: Vec<Plan>, rest: impl FnOnce() -> Vec<Plan>) -> Vec<Plan> {
        preparations.retain(|plan| !plan.actions.is_empty());
        if preparations.is_empty() || self.any() {
            preparations.extend(rest());
        }
        preparations
    }

    /// Plans for the writes that `build` makes of the first `items` that fit into a round. If those are refused, the
    /// next round begins elsewhere.
    pub(crate) fn separate_within_budget<T>(self, items: &[T], build: impl Fn(&T) -> Action) -> Vec<Plan> {
        let start = match self.any() {
            true => self.turn % items.len().max(1),
            false => 0,
        };
        let (before, after) = items.split_at(start);
        let mut actions = Budget::default().take(after.iter().chain(before).map(build));
        if actions.len() == items.len() {
            actions.rotate_right(start);
        }
        self.separate(actions.into_iter().map(|action| vec![action]).collect())
    }

    /// Plans for `chains`, which do not depend on each other. The actions of each chain stay in order.
    pub(crate) fn separate(self, mut chains: Vec<Vec<Action>>) -> Vec<Plan> {
        chains.retain(|chain| !chain.is_empty());
        let concerns = |failure: &Failure| {
            let mut actions = chains.iter().flatten();
            actions.any(|action| action.verb == failure.verb && action.target.kind == failure.kind)
        };
        let count = match self.all().find(|failure| concerns(failure)) {
            None => return vec![Plan::of(chains.into_iter().flatten().collect())],
            // A server or webhook that fails or times out gets no more requests than before.
            Some(failure) if failure.code == 429 || !(400..500).contains(&failure.code) => 1,
            Some(_) => PLANS_MAX,
        };
        if chains.len() > count {
            // The first chain keeps its place if there is room, because it has the lowest index or ordinal.
            self.rotate(&mut chains[usize::from(count > 1)..]);
        }
        let (length, mut chains) = (chains.len().div_ceil(count), chains.into_iter());
        let next =
            || Some(Vec::from_iter(chains.by_ref().take(length).flatten())).filter(|group| !group.is_empty());
        std::iter::from_fn(next).map(Plan::of).collect()
    }
}

/// A plan for strategic patches of distinct objects of one kind. In name order, all of them are tried.
pub(crate) fn all_patches(patches: impl IntoIterator<Item = Action>) -> Plan {
    let mut patches: Vec<_> = patches.into_iter().collect();
    patches.sort_by(|a, b| a.target.name.cmp(&b.target.name));
    Plan::of(patches)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use k8s_openapi::api::core::v1::Pod;
    use keelson_controller::Verb;
    use serde_json::json;

    use super::*;
    use crate::testing::{at, failure, object};

    /// The pods that each plan creates, out of `count`, after a creation failed with `code`.
    fn separated(count: usize, code: u16, turn: i64) -> Vec<Vec<String>> {
        let create = |n: usize| Action::create(&object::<Pod>(json!({"metadata": {"name": n.to_string()}})));
        let failures = [failure(Verb::Create, "Pod", code)];
        let refusals = Refusals::new(&failures, Timestamp::from_microsecond(turn).unwrap());
        let plans = refusals.separate((0..count).map(|n| vec![create(n)]).collect());
        let names = |plan: Plan| plan.actions.into_iter().map(|a| a.target.name).collect();
        plans.into_iter().map(names).collect()
    }

    #[test]
    fn separates_creations_only_after_a_refusal() {
        assert_eq!(separated(3, 409, 1), [["0", "1", "2"]]);
        assert_eq!(separated(3, 403, 1), [["0"], ["1"], ["2"]]);
        assert_eq!(separated(3, 500, 1), [["1", "2", "0"]]);
    }

    #[test]
    fn every_creation_comes_first_in_some_round_of_bounded_cost() {
        let mut tried = HashSet::new();
        for turn in 0..100 {
            let plans = separated(100, 403, turn);
            assert!(plans.len() <= PLANS_MAX);
            tried.extend(plans.into_iter().map(|mut names| names.remove(0)));
        }
        assert_eq!(tried.len(), 100);
    }

    #[test]
    fn rest_waits_for_preparations_until_one_is_refused() {
        let (first, rest) = (
            Plan::of(vec![Action::create(&Pod::default())]),
            Plan::waiting("rest"),
        );
        let plans = |code| {
            let failures = [failure(Verb::Create, "Pod", code)];
            Refusals::new(&failures, at(0)).after(vec![first.clone()], || vec![rest.clone()])
        };
        assert_eq!(plans(409), std::slice::from_ref(&first));
        assert_eq!(plans(422), [first.clone(), rest.clone()]);
    }
}
