//! kube-store: etcd's v3 API over Raft.
//!
//! Layers, one direction: `server` and `service` (the wire) -> `api` -> `member` (Raft, log, apply) -> the crates below.
//! `member` has no threads, sockets or clock; `driver`, `keeper` and `peer` lend it theirs.

pub mod admin;
mod again;
pub mod api;
mod birth;
pub mod config;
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
mod places;
pub mod restore;
pub mod run;
pub mod server;
pub mod service;
pub mod tasks;
pub mod tls;
pub mod tokens;
pub mod verify;
mod vital;
mod wait;
#[cfg(test)]
mod watched_engine;
