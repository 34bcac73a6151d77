//! The controller runtime: a work queue, plans and their executor.
//!
//! A controller is a pure function from cached objects to a [`Plan`]. This crate queues keys, executes plans, records
//! events and retries with exponential backoff. A key is not planned again until the caches reflect its earlier writes.
//! A slow pass plans every key again, and an owner that keeps losing what it creates is slowed down.
#![warn(missing_docs)]

pub mod action;
mod answer;
mod barrier;
mod brake;
mod budget;
mod clock;
pub mod executor;
mod limits;
pub mod metrics;
#[cfg(test)]
mod outage_tests;
pub mod packed;
pub mod plan;
mod planner;
#[cfg(test)]
mod planner_tests;
pub mod queue;
pub mod runtime;
mod served;
mod slow_pass;
mod unseen;

pub use action::{Action, Guard, Note, Target, Verb};
pub use budget::Budget;
pub use clock::Now;
pub use executor::{Executor, Failure};
pub use metrics::Metrics;
pub use plan::{Plan, Report};
pub use planner::{Controller, Goal, Planner};
pub use queue::Queue;
pub use runtime::{drive, run, run_planner};
pub use served::until_served;
pub use slow_pass::is_running as is_slow_pass;
