//! Every built-in kind: defaults, validation, strategies, selectable fields, table columns.
//!
//! Pure: no clock, no I/O, no randomness. An object is a `serde_json::Value`, so every field a client sent
//! survives; a [`Kind`] is what the generic verbs need to know beyond that. One file per kind, one table
//! ([`kinds`]). Rules and texts are upstream's (`pkg/apis/*/validation`, `pkg/registry/*/strategy.go`).
//!
//! What needs other objects (quota, limits, allocation of cluster IPs and node ports, admission) is not here.

pub mod autoscaling;
pub mod binding;
pub mod custom;
pub mod events;
pub mod eviction;
pub mod extensions;
pub mod gated;
pub mod metadata;
pub mod ratchet;
pub mod retired;
pub mod review;
pub mod scale;
pub mod upgrade;

mod admissionregistration;
mod apps;
mod batch;
mod cells;
mod certificates;
mod check;
mod column;
mod coordination;
mod core;
mod discovery;
mod equal;
mod flowcontrol;
mod kind;
mod networking;
mod node;
mod obsolete;
mod pod;
mod policy;
mod quantities;
mod rbac;
mod resource;
mod rolling;
mod scheduling;
mod selectable;
mod set;
mod storage;
mod storagemigration;
mod strategy;
mod table;
#[cfg(test)]
mod testing;
mod warnings;

pub use core::service_ips::{allows_any_family, inherits_families};
pub use kind::{Column, Kind, Subresource};
#[doc(hidden)]
pub use pod::tolerations::list as check_tolerations;
pub use table::{find, kinds, with_ipv6_first};
