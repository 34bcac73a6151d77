//! When the node is under pressure, and which pod is evicted first.

pub mod pressure;
pub mod rank;
