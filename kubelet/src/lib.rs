//! The kubelet: runs the pods bound to its node through CRI and reports their status.
//!
//! `plan`, `status`, `runtime` and `admission` are pure. `pods` keeps one `worker` task per pod, which executes the plan
//! using `cri`, `images`, `volumes`, `csi` and `devices`. `node`, `eviction`, `stats` and `server` serve the node as a whole.

pub mod admission;
pub mod allocation;
pub mod certificates;
pub mod cgroups;
pub mod checkpoint;
pub mod config;
pub mod configuration;
pub mod cpus;
pub mod cri;
#[cfg(test)]
mod crio_tests;
pub mod csi;
pub mod devices;
pub mod directories;
pub mod eviction;
pub mod field_flags;
pub mod flags;
pub mod garbage;
pub mod handlers;
pub mod host;
pub mod images;
pub mod limits;
pub mod log_rotation;
pub mod metrics;
pub mod node;
pub mod objects;
pub mod plan;
pub mod plugins;
pub mod pod;
pub mod pods;
pub mod preemption;
pub mod probes;
pub mod program;
pub mod quantity;
pub mod run;
pub mod runtime;
pub mod runtime_events;
pub mod server;
pub mod shutdown;
pub mod socket;
pub mod static_pods;
pub mod stats;
pub mod status;
#[cfg(test)]
mod support_tests;
pub mod sysctls;
pub mod turns;
pub mod user_namespaces;
pub mod version;
pub mod volumes;
pub mod worker;
