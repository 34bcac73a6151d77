//! The Node object: what the machine is, registration, status, Lease.

pub mod conditions;
pub mod kernel;
pub mod lease;
pub mod machine;
pub mod object;
pub mod posted;
pub mod register;
pub mod resolver;
pub mod thresholds;
