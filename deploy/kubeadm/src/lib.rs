//! kubeadm: creates, joins, upgrades, backs up, repairs and resets clusters.
//!
//! The commands, files and join protocol are upstream's, but components run as systemd units instead of static Pods.
//! The modules are layers, declared below from top to bottom. A module may use only those declared after it.
//! The crates in `host` and `model` hold the lower layers.

mod compat;

// Procedures on simulated machines.
#[cfg(test)]
mod sim;

// Flags and dispatch.
pub mod cli;

// init, join, upgrade, restore, repair and reset.
mod commands;

// The steps of those commands.
mod phase;

// The agent and the balancer, which run as services on every node.
mod daemons;

// Reads and writes through the API.
mod operations;

#[cfg(test)]
mod testing;

use kubeadm_host::{engine, host};
use kubeadm_model::{certificates, io, model, render};

pub use compat::*;
