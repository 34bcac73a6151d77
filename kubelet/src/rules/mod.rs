//! Decisions as pure functions over values: no clock, no I/O, no logging.

pub mod admission;
pub mod allocation;
pub(crate) mod amounts;
pub(crate) mod budget;
pub mod cpu_policy;
pub mod eviction;
pub(crate) mod handover;
pub(crate) mod http_get;
pub mod node;
pub(crate) mod partitions;
pub(crate) mod placement;
pub mod plan;
pub mod pod;
pub(crate) mod pod_copies;
pub mod preemption;
pub(crate) mod reply_head;
pub mod runtime;
pub mod status;
pub mod sysctls;
pub(crate) mod units;
pub mod version;
