//! Cluster DNS: one process per node, which answers from its own watch of Services and EndpointSlices.
//!
//! `zone` holds the records, `answer` resolves queries (pure), `server` and `forward` do the I/O, and `publish`
//! maintains this node's EndpointSlice. Schema: Kubernetes DNS-Based Service Discovery 1.1.0.

pub mod answer;
mod cache;
pub mod config;
mod config_watch;
pub mod flags;
pub mod forward;
pub mod limits;
pub mod publish;
mod reply;
pub mod run;
pub mod server;
pub mod zone;
