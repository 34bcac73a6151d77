//! kube-apiserver: the Kubernetes API over an etcd v3 store.
//!
//! The modules are layers, declared below from top to bottom. A module may use only those declared after it, which
//! `tests/tidy` checks. The rules of each kind are in `keelson-kinds`.

mod compat;

// Start-up.
pub mod run;

pub mod auth;

// HTTP: connections and routing.
pub mod server;

// Authentication, auditing, request limits and authorization.
pub mod filters;

// Background loops.
pub mod controllers;

// Verbs, admission, encodings, discovery and proxies.
pub mod handlers;

// OIDC issuers, and authentication and authorization webhooks.
pub mod access;

// Resources, transactions and per-kind hooks.
pub mod registry;

pub mod metrics;

pub mod request;

pub mod outbound;

// The watch cache.
pub mod cache;

// The store client.
pub mod storage;

// Modules without server state.
pub mod wire;

pub mod options;

// Keeps long computations off the worker threads.
mod long_work;

mod incomplete;

pub mod build_info;
pub mod limits;
mod tasks;

mod hostname;

#[doc(hidden)]
pub use compat::*;
