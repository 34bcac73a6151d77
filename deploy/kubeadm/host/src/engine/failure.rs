//! The state in which a failed procedure leaves the node, with the way forward or back.

use super::journal::Position;
use super::{Host, Procedure};

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("the {name} failed and was rolled back")]
    RolledBack { name: &'static str },
    #[error("the {name} failed, and so did the rollback; retry with '{retry}'")]
    RollbackFailed { name: &'static str, retry: String },
    #[error(
        "the {name} stopped at step {} of {} (run '{}' again to continue{})",
        position.number,
        position.steps,
        position.command,
        back.map(|back| format!(", or '{back}' to go back")).unwrap_or_default()
    )]
    Stopped {
        name: &'static str,
        position: Position,
        back: Option<&'static str>,
    },
}

impl Failure {
    pub(super) fn of_rollback<H: Host, P: Procedure<H>>(procedure: &P) -> Self {
        Self::RollbackFailed {
            name: P::NAME,
            retry: P::BACK.map_or_else(|| procedure.command(), str::to_owned),
        }
    }
}
