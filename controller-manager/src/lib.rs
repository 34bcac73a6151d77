//! kube-controller-manager: the controllers of a cluster in one process, one of which leads.
//!
//! A controller is a file in `controllers/` and a row in `table.rs`. Its core is a pure function from cached
//! objects to plans, which `lib/controller` executes. Controllers share informers (one watch per kind) and run while
//! this process holds the Lease `kube-system/kube-controller-manager`.
//!
//! Cloud controllers and in-tree volume plugins are not included: volumes are provisioned and resized by CSI drivers.
//!
//! The modules are layers, declared below from top to bottom. A module may use only those declared after it.

#[cfg(test)]
mod fault_tests;

mod compat;

// Start-up.
mod run;

mod flags;

pub mod table;

pub mod controllers;

// What controllers share.
mod removal;
mod trigger_time;
mod unchanged;

mod claims;
mod clock;
mod conditions;
mod discovery;
mod history;
mod independent;
mod pods;
mod protection;
mod requests;
mod revision;
mod scaled;
mod selector_text;
mod template;
mod triggers;

mod owner;
mod refusals;

// Clients and caches.
pub mod context;
mod credentials;
mod pod_cache;

// Settings.
pub mod config;
pub mod duration;
pub mod limits;
pub mod unneeded;

#[cfg(test)]
mod testing;

pub use config::COMPONENT;
pub use flags::Flags;
pub use run::run;
