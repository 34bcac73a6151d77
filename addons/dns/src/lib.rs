//! Cluster DNS: one process per node, which answers from its own watch of Services and EndpointSlices.
//!
//! `zone` holds the records, `answer` resolves queries (pure), `server` and `forward` do the I/O, and `publish`
//! maintains this node's EndpointSlice. Schema: Kubernetes DNS-Based Service Discovery 1.1.0.
//! Modules are listed from the highest layer to the lowest.

pub mod run;

mod config_watch;

pub mod server;

pub mod answer;
pub mod forward;

mod clients;
mod exchange;
mod joined;
mod metrics;
mod resolver_file;

mod cache;
pub mod config;
pub mod flags;
pub mod publish;
mod recent;
mod reply;
mod shares;
mod standby;
mod wire;
pub mod zone;

pub mod limits;
