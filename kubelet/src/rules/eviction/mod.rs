//! When the node is under pressure, which pod is evicted, and when.

pub(crate) mod choice;
pub(crate) mod pace;
pub mod pressure;
pub mod rank;
