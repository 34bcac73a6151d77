//! Bounds the memory of one round of planning.
//!
//! An owner's author chooses both the number of its dependents and their size, and no quota applies before they are
//! sent. A controller therefore builds writes only until the budget is spent. Their events trigger the next round.

use serde_json::Value;

use crate::action::Action;
use crate::limits::ROUND_BYTES_MAX;

/// The size of a node of a JSON object's B-tree, and about how many members one holds.
const NODE_BYTES: usize = 640;
const NODE_MEMBERS: usize = 8;
/// The allocator's overhead for a string.
const ALLOCATION_BYTES: usize = 16;

/// The memory that one round's writes have taken so far. There is always room for the first write.
#[derive(Debug, Default)]
pub struct Budget {
    spent_bytes: usize,
}

impl Budget {
    /// Whether further writes have to wait for the next round.
    pub fn is_spent(&self) -> bool {
        self.spent_bytes >= ROUND_BYTES_MAX
    }

    /// Counts memory that is not part of an action yet.
    pub fn spend(&mut self, bytes: usize) {
        self.spent_bytes = self.spent_bytes.saturating_add(bytes);
    }

    /// Counts an action.
    pub fn charge(&mut self, action: Action) -> Action {
        self.spend(size_of::<Action>() + heap_bytes(&action.body));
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
}
