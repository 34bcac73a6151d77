//! For plans whose writes do not depend on each other.

use keelson_controller::Plan;

/// One plan for each action, and a last one with the status, timer and events.
pub(crate) fn independent(mut plan: Plan) -> Vec<Plan> {
    let actions = std::mem::take(&mut plan.actions).into_iter();
    actions
        .map(|action| Plan::of(vec![action]))
        .chain([plan])
        .collect()
}
