//! Generates pod statuses and the patches that send them.

mod conditions;
mod containers;
pub mod generate;
pub mod patch;
mod phase;
mod totals;

pub use generate::{Known, generate};
