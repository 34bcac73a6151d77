//! What pods use on the node: the container runtime, cgroups, CPUs, devices, images and volumes.
//!
//! Nothing here knows the workers or the pod table.

pub(crate) mod activity;
pub(crate) mod authorizer_lag;
pub mod certificates;
pub mod cgroups;
mod cni_cache;
pub(crate) mod cni_networks;
pub mod cpus;
pub mod cri;
#[cfg(test)]
mod crio_tests;
pub mod devices;
pub(crate) mod final_statuses;
pub mod images;
pub mod kernel;
pub mod metrics;
pub mod node_settings;
pub mod objects;
pub(crate) mod placement;
pub mod release;
pub mod runtime_events;
pub(crate) mod shares;
pub(crate) mod threads;
pub mod throttle;
pub(crate) mod units;
pub mod user_namespaces;
pub mod volumes;
