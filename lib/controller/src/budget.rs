//! Bounds the memory of one round of planning.
//!
//! An owner's author chooses both the number of its dependents and their size, and no quota applies before they are
//! sent. A controller therefore builds writes only until the budget is spent. Their events trigger the next round.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::Value;

use crate::action::{Action, Verb};
use crate::executor::Failure;
use crate::limits::{CONTROLLER_BYTES_MAX, REFUSED_WEIGHT, ROUND_BYTES_MAX, ROUND_BYTES_MIN};
use crate::packed;
use crate::plan::Plan;

/// The size of a node of a JSON object's B-tree, and about how many members one holds.
const NODE_BYTES: usize = 640;
const NODE_MEMBERS: usize = 8;
/// The allocator's overhead for a string.
const ALLOCATION_BYTES: usize = 16;

tokio::task_local! {
    /// The terms of the round that is being planned. `Planner::plans` is a released signature and cannot take them.
    static TERMS: Terms;
}

#[derive(Clone, Copy, Debug)]
struct Terms {
    bytes_max: usize,
    packed_weight: usize,
}

/// The memory of the plans that the workers of one controller are carrying out.
#[derive(Clone, Default)]
pub(crate) struct Pool(Arc<AtomicUsize>);

/// Counts a round's plans in the pool until it is dropped.
pub(crate) struct Held {
    pool: Pool,
    bytes: usize,
}

impl Pool {
    /// Calls `plan`, whose budgets get what the other workers have left. `failures` are those of the previous round.
    pub(crate) fn plan(&self, failures: &[Failure], plan: impl FnOnce() -> Vec<Plan>) -> (Vec<Plan>, Held) {
        let left = CONTROLLER_BYTES_MAX.saturating_sub(self.0.load(Ordering::Relaxed));
        // A conflict is no refusal: it ends once the cache has caught up.
        let is_refused = failures
            .iter()
            .any(|failure| failure.verb == Verb::Create && failure.code != 409);
        let terms = Terms {
            bytes_max: left.clamp(ROUND_BYTES_MIN, ROUND_BYTES_MAX),
            packed_weight: if is_refused { REFUSED_WEIGHT } else { 1 },
        };
        let plans = TERMS.sync_scope(terms, plan);
        let bytes = plans
            .iter()
            .flat_map(|plan| &plan.actions)
            .map(action_bytes)
            .sum();
        self.0.fetch_add(bytes, Ordering::Relaxed);
        let pool = self.clone();
        (plans, Held { pool, bytes })
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.pool.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The memory that one round's writes have taken so far. There is always room for the first write.
#[derive(Debug)]
pub struct Budget {
    spent_bytes: usize,
    terms: Terms,
}

impl Default for Budget {
    fn default() -> Self {
        let terms = TERMS.try_with(|terms| *terms).unwrap_or(Terms {
            bytes_max: ROUND_BYTES_MAX,
            packed_weight: 1,
        });
        Self {
            spent_bytes: 0,
            terms,
        }
    }
}

impl Budget {
    /// Whether further writes have to wait for the next round.
    pub fn is_spent(&self) -> bool {
        self.spent_bytes >= self.terms.bytes_max
    }

    /// Counts memory that is not part of an action yet.
    pub fn spend(&mut self, bytes: usize) {
        self.spent_bytes = self.spent_bytes.saturating_add(bytes);
    }

    /// Counts an action.
    pub fn charge(&mut self, action: Action) -> Action {
        let weight = match packed::is_packed(&action) {
            true => self.terms.packed_weight,
            false => 1,
        };
        self.spend(weight * action_bytes(&action));
        action
    }

    /// The first of `actions` that fit. The iterator must be lazy, so that the others are never built.
    pub fn take(&mut self, actions: impl IntoIterator<Item = Action>) -> Vec<Action> {
        let (mut actions, mut taken) = (actions.into_iter(), Vec::new());
        while !self.is_spent()
            && let Some(action) = actions.next()
        {
            taken.push(self.charge(action));
        }
        taken
    }
}

fn action_bytes(action: &Action) -> usize {
    size_of::<Action>() + heap_bytes(&action.body)
}

/// An estimate. A small object takes fifty times the size of its text.
fn heap_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + ALLOCATION_BYTES,
        Value::Array(items) => items
            .iter()
            .map(|item| size_of::<Value>() + heap_bytes(item))
            .sum(),
        Value::Object(members) => {
            let member = |(name, value): (&String, &Value)| name.len() + ALLOCATION_BYTES + heap_bytes(value);
            members.len().div_ceil(NODE_MEMBERS) * NODE_BYTES + members.iter().map(member).sum::<usize>()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;

    /// How many of endless actions with this spec are taken, and how many are built.
    fn taken_and_built(spec: &Value) -> (usize, usize) {
        let mut built = 0;
        let actions = std::iter::repeat_with(|| {
            built += 1;
            Action::create(&Pod::default()).option("spec", spec.clone())
        });
        (Budget::default().take(actions).len(), built)
    }

    #[test]
    fn takes_one_action_that_exceeds_the_budget_and_builds_no_more() {
        assert_eq!(taken_and_built(&json!("x".repeat(2 * ROUND_BYTES_MAX))), (1, 1));
    }

    #[test]
    fn counts_the_memory_of_small_objects_and_not_their_text() {
        assert_eq!(taken_and_built(&json!(vec![json!({"name": "a"}); 2000])), (6, 6));
    }

    /// Plans up to 100 pods whose spec has this size. Returns how many fit.
    fn round(pool: &Pool, failures: &[Failure], bytes: usize) -> (usize, Held) {
        let pod = packed::with_member(packed::create(&Pod::default()), "spec", &"x".repeat(bytes));
        let plan = || vec![Plan::of(Budget::default().take(std::iter::repeat_n(pod, 100)))];
        let (plans, held) = pool.plan(failures, plan);
        (plans[0].actions.len(), held)
    }

    #[test]
    fn workers_share_one_pool_and_each_gets_a_write() {
        let pool = Pool::default();
        let rounds = Vec::from_iter((0..6).map(|_| round(&pool, &[], 1 << 20)));
        assert!(rounds.iter().map(|(taken, _)| *taken).eq([8, 8, 8, 8, 1, 1]));
        drop(rounds);
        assert_eq!(round(&pool, &[], 1 << 20).0, 8);
    }

    #[test]
    fn refusal_shortens_only_a_round_of_large_objects() {
        let taken = |code, bytes| {
            let failure = Failure {
                verb: Verb::Create,
                kind: "Pod".to_owned(),
                code,
                message: String::new(),
                namespace_terminating: false,
            };
            round(&Pool::default(), &[failure], bytes).0
        };
        assert_eq!(
            [taken(403, 128 << 10), taken(409, 128 << 10), taken(403, 10 << 10)],
            [4, 64, 100]
        );
    }
}
