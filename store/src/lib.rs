//! kube-store: etcd's v3 API over Raft.
//!
//! Layers, one direction: `server` and `service` (the wire) -> `api` -> `member` (Raft, log, apply) -> the crates below.
//! `member` has no threads, sockets or clock; `driver`, `keeper` and `peer` provide them.

mod abort_on_panic;
pub mod admin;
pub mod api;
mod bootstrap;
pub mod config;
mod connection_limit;
mod corruption;
pub mod driver;
pub mod flags;
mod from_etcd;
pub mod jwt;
pub mod keeper;
pub mod limits;
pub mod member;
pub mod metrics;
pub mod peer;
mod reexec;
pub mod restore;
pub mod run;
pub mod server;
pub mod service;
pub mod tasks;
pub mod tls;
pub mod tokens;
pub mod verify;
mod wait;
#[cfg(test)]
mod watched_engine;
