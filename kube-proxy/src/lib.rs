//! kube-proxy: implements Service addresses with nftables.
//!
//! `watches` fills the `model`; `service_rules` and `frame` turn it into rules; `table` computes the difference
//! from the last transaction; `sync` applies it. Modules are listed from the highest layer to the lowest.

pub mod run;

mod sync;

mod node_balancer;

pub mod config;
pub mod health;
pub mod kernel;
mod node_ports;
mod own_node;
mod reports;
mod slow_pass;
pub mod table;
#[cfg(test)]
mod trace;
mod watches;

mod at_node;

pub mod conntrack;
pub mod flags;
mod metrics;
mod omitted;
pub mod server;
pub mod service_rules;

mod host_ports;
mod precedence;
mod shares;
mod slices;
mod slots;

pub mod render;

pub mod endpoints;
pub mod frame;

pub mod rules;

mod census;
pub mod model;
mod unimplemented;

pub mod limits;
