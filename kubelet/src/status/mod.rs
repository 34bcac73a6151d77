//! Generates pod statuses and sends them to the API server.

mod conditions;
mod containers;
pub mod generate;
pub mod patch;
mod phase;
pub mod sender;

pub use generate::{Known, generate};
