//! kube-scheduler: assigns pods to nodes.
//!
//! The modules are layers, declared below from top to bottom. A module may use only those declared after it.

mod compat;

// Start-up.
pub mod run;

// The scheduling loop, with all watches and writes.
pub mod driver;

// The choice of a node or of victims for each pod, without I/O.
mod decision;

pub mod extenders;

// Flags and the configuration file.
pub mod config;

pub mod queue;

// Profiles and plugins.
mod framework;

// The cluster's state, updated event by event.
mod cache;

pub mod model;

mod requests;

pub mod limits;

#[cfg(test)]
mod testing;

pub use compat::*;
