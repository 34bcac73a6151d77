//! The Node object, its conditions and the comparison of its statuses.

pub mod conditions;
pub mod object;
pub(crate) mod pod_range;
pub mod posted;
pub(crate) mod reservation;
