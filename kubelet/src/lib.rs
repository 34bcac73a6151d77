//! kubelet: the node agent. Runs the pods bound to its node through CRI and reports what became of them.
//!
//! Pure core: `plan` (what to do), `status` (what to report), `runtime` (CRI messages), `volumes::payload` (files),
//! `admission`. Thin driver: `worker` (one task per pod), `pods` (all workers), `cri` (calls, timed), `images`,
//! `volumes`, `csi` (storage drivers), `plugins` (which register themselves), `probes`, `server`, `node`. `eviction` ends pods
//! for the node's sake. What is left out: in-tree volumes of the network, device plugins, checkpoints.

pub mod admission;
pub mod allocation;
pub mod certificates;
pub mod cgroups;
pub mod checkpoint;
pub mod config;
pub mod configuration;
pub mod cri;
pub mod csi;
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
pub mod quantity;
pub mod run;
pub mod runtime;
pub mod runtime_events;
pub mod server;
pub mod socket;
pub mod static_pods;
pub mod status;
pub mod sysctls;
pub mod turns;
pub mod version;
pub mod volumes;
pub mod worker;
