//! Kubernetes rules that more than one component applies. No I/O.
//!
//! Each rule is implemented once, over borrowed strings or a small neutral type. Thin adapters feed it from JSON values
//! (the API server) and from `k8s-openapi` types (the other components).

pub mod cron;
pub mod devices;
pub mod extended_resources;
#[doc(hidden)]
pub mod field;
pub mod iscsi;
mod json;
pub mod kinds;
pub mod node_addresses;
pub mod node_affinity;
#[doc(hidden)]
pub mod node_balancer;
pub mod quota;
pub mod resources;
pub mod selector;
pub mod taints;
pub mod volumes;

pub use keelson_machinery::{quantity, time, yaml};
