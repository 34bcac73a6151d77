//! The controller runtime: a work queue, plans and their executor.
//!
//! A controller is a pure function from cached objects to a [`Plan`]. This crate queues keys, executes plans, records
//! events and retries with exponential backoff. A key is not planned again until the caches reflect its earlier writes.
#![warn(missing_docs)]

pub mod action;
mod answer;
mod barrier;
pub mod executor;
mod limits;
pub mod metrics;
#[cfg(test)]
mod outage_tests;
pub mod plan;
pub mod queue;
pub mod runtime;
mod served;
mod unseen;

pub use action::{Action, Guard, Note, Target, Verb};
pub use executor::{Executor, Failure};
pub use metrics::Metrics;
pub use plan::{Plan, Report};
pub use queue::Queue;
pub use runtime::{Controller, drive, run};
pub use served::until_served;
