//! kube-store: etcd's v3 API over Raft.
//!
//! Modules are declared from the highest layer to the lowest, and each uses only those below it. `member` has no
//! threads, sockets or clock; `driver`, `keeper` and `peer` provide them.

mod compat;

// The command line and the offline commands.
pub mod cli;

mod decompress;
mod recover;

pub mod restore;
pub mod verify;

// Startup, shutdown and background tasks.
pub mod run;

mod bootstrap;
pub mod tasks;

mod corruption;
mod from_etcd;
mod id_file;
mod reexec;

// Configuration.
pub mod config;

pub mod flags;

pub mod admin;

// The wire: clients and peers.
pub mod server;

pub mod peer;
pub mod service;

mod listener;
pub mod tls;
mod wait;

// The store's operations.
pub mod api;

pub mod jwt;
pub mod tokens;

// Raft, log and applied state.
pub mod driver;
pub mod keeper;

pub mod member;

// Used by all layers.
pub mod metrics;

mod abort_on_panic;
mod advice;
pub mod limits;
#[cfg(test)]
mod watched_engine;
