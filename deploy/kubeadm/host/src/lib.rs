//! The middle layers of kubeadm: what it does to this machine, and the engine that runs its procedures.
//!
//! Only kubeadm uses this crate, and only the items that kubeadm re-exports are kept compatible.
//! Their members that exist only for kubeadm are marked `#[doc(hidden)]`.
//! The modules are layers, declared below from top to bottom. A module may use only those declared after it.
#![doc(hidden)]
#![expect(async_fn_in_trait, reason = "kubeadm runs its procedures on one thread")]

// Plans, their executor and its journal.
pub mod engine;

// This machine's services, runtime and files.
pub mod host;

#[cfg(test)]
use kubeadm_model::testing;
use kubeadm_model::{certificates, io, model, render};
