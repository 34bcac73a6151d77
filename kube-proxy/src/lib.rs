//! kube-proxy: implements Service addresses with nftables.
//!
//! `watches` fills the `model`; `service_rules` and `frame` turn it into rules; `table` computes the difference
//! from the last transaction; `sync` applies it.

pub mod config;
pub mod conntrack;
pub mod endpoints;
pub mod flags;
pub mod frame;
pub mod health;
pub mod kernel;
pub mod limits;
pub mod model;
mod node_ports;
pub mod render;
pub mod rules;
pub mod run;
pub mod server;
pub mod service_rules;
mod sync;
pub mod table;
#[cfg(test)]
mod trace;
mod watches;
