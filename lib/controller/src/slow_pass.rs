//! Tells the executor that a key is planned by the slow pass, and not because something changed.
//!
//! Such a plan should be empty. If it has a write, the controller lacks a trigger or a timer. The write is made all the
//! same, and the warning that is logged fails the tests.

use crate::limits;
use crate::plan::Plan;

/// The visit of one key by the slow pass.
pub(crate) struct Pass {
    pub controller: &'static str,
    /// Says whether the key has been queued since the visit began.
    pub is_triggered: Box<dyn Fn() -> bool + Send + Sync>,
}

tokio::task_local! {
    /// Belongs to the task, because a controller with its own worker calls the executor itself.
    pub(crate) static PASS: Option<Pass>;
}

fn read_pass<T>(read: impl FnOnce(&Pass) -> T) -> Option<T> {
    PASS.try_with(|pass| pass.as_ref().map(read)).ok().flatten()
}

/// Whether `plans` are to be carried out. The slow pass does not repeat the events of plans without writes.
pub(crate) async fn admits(plans: &[Plan]) -> bool {
    let Some(controller) = read_pass(|pass| pass.controller) else {
        return true;
    };
    let first_write = plans
        .iter()
        .find_map(|plan| plan.actions.first().or(plan.status.as_ref()));
    let Some(write) = first_write else {
        return false;
    };
    // A cache shows a change shortly before its trigger runs.
    tokio::time::sleep(limits::TRIGGER_DELAY_MAX).await;
    if read_pass(|pass| (pass.is_triggered)()) == Some(false) {
        let (verb, path) = (write.verb, write.target.path(true));
        tracing::warn!(controller, "the slow pass found work: {verb:?} {path}");
    }
    true
}
