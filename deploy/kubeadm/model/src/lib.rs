//! The lowest layers of kubeadm: its settings, the certificates and units that follow from them, and file access.
//!
//! Only kubeadm uses this crate, and only the items that kubeadm re-exports are kept compatible.
//! Their members that exist only for kubeadm are marked `#[doc(hidden)]`.
//! The modules are layers, declared below from top to bottom. A module may use only those declared after it.
#![doc(hidden)]

#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub mod api;

// Units and API objects.
pub mod render;

pub mod certificates;

pub mod model;

pub mod io;
