//! The kubelet: runs the pods bound to its node through CRI and reports their status.
//!
//! The modules are layers, declared below from top to bottom. A module may use only those declared after it.

mod compat;

// Start-up.
pub mod run;

// The HTTPS and pod resources servers.
pub mod server;

// Node status, eviction, garbage collection and other background tasks.
mod loops;

// The pod table: admission, and one worker per pod.
pub mod pods;

// Runs one pod.
pub mod worker;

// The container runtime, cgroups, CPUs, devices, images and volumes.
mod resources;

// Pure decisions: admission, plans, CRI requests and statuses.
mod rules;

// Flags, configuration files and limits.
pub mod settings;

// The machine's facts, files, sockets and programs.
mod system;

pub mod quantity;

#[cfg(test)]
mod support_tests;

pub use compat::*;
