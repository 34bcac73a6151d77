//! What a failed `kubeadm upgrade cluster` leaves behind, and what it tells the operator to do.

use super::Error;
use crate::engine::journal;
use crate::host::orders::{self, UNIT};
use crate::model::layout::Layout;
use crate::operations::machine::Machine;

#[derive(Debug, thiserror::Error)]
pub(super) enum Ending {
    #[error(
        "no node has changed: correct the file or the cause that is named above, and run the command again"
    )]
    Undone,
    #[error("correct the file or the cause that is named above before you continue")]
    Unfinished,
    #[error(
        "the nodes before this one keep the change: correct the file or the cause that is named above before you \
         continue, or roll out the earlier settings or package to go back"
    )]
    Partial,
    #[error(
        "the command no longer watches this node: if its upgrade is still running, the node will roll back by itself \
         unless it passes the health gate; see 'journalctl -u {UNIT}' there"
    )]
    Unwatched,
}

/// Whether the node has reported that its order failed.
pub(super) fn has_failed(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Error::Failed(_)))
}

/// Adds what becomes of a node whose order has no known outcome.
pub(super) fn explain(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<Error>() {
        None | Some(Error::TimedOut(..)) => error.context(Ending::Unwatched),
        Some(_) => error,
    }
}

/// Forgets a rollout that has changed no node, so that the status does not ask to continue it. The node's report of
/// the failure stays only if `keeps_failure`.
pub(super) fn forget(layout: &Layout, name: &str, keeps_failure: bool) -> anyhow::Result<()> {
    if !keeps_failure {
        orders::update(layout, |state| state.history.error = None)?;
    }
    journal::remove(&Machine, layout, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_that_ends_early_says_that_the_node_will_roll_back() {
        let says_so = |error| format!("{:#}", explain(error)).contains("will roll back");
        assert!(says_so(anyhow::anyhow!("its Node was deleted")));
        assert!(says_so(
            Error::TimedOut(std::time::Duration::ZERO, "the node").into()
        ));
        assert!(!says_so(Error::Failed("it was rolled back".to_owned()).into()));
    }

    #[test]
    fn undone_rollout_leaves_no_notice() {
        let (_dir, settings) = crate::testing::control_node();
        let (layout, path) = (&settings.layout, journal::path(&settings.layout, "rollout"));
        crate::io::files::write_secret(&path, "").unwrap();
        orders::update(layout, |state| state.finish(Some("a mistake".to_owned()))).unwrap();
        forget(layout, "rollout", false).unwrap();
        assert!(!path.exists());
        assert_eq!(
            orders::update(layout, |state| state.history.notice()).unwrap(),
            None
        );
    }
}
