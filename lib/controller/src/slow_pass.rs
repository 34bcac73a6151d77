//! Tells the executor that a key is planned by the slow pass, and not because something changed.
//!
//! Such a plan should be empty. If one of its writes succeeds, the controller lacks a trigger or a timer. The warning
//! that is then logged fails the tests.

use crate::limits;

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

/// Whether the current task is a visit of the slow pass.
pub fn is_running() -> bool {
    read_pass(|_| ()).is_some()
}

/// The controller, if this is a visit of the slow pass and nothing else would have led to it.
pub(crate) async fn untriggered() -> Option<&'static str> {
    let controller = read_pass(|pass| pass.controller)?;
    // A cache shows a change shortly before its trigger runs.
    tokio::time::sleep(limits::TRIGGER_DELAY_MAX).await;
    (!read_pass(|pass| (pass.is_triggered)())?).then_some(controller)
}
