//! Plans the next actions for one pod. Pure: no clock, no I/O, no logging. `crate::worker` executes them.

pub mod actions;
pub mod backoff;
#[cfg(test)]
mod convergence_tests;
mod init;
pub mod phase;
pub mod restart;

pub use actions::{PodAction, PodPlan, Seen, Start, is_resizing, pod_actions};
pub use phase::{Phase, PodEvent, next_phase};
