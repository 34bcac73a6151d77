//! cloud-controller-manager, with a provider for bare metal.
//!
//! The elected instance runs the node, route and service `controllers`, which reach the infrastructure only through
//! the `provider` trait. `bare_metal` implements it with address pools. The `announcer` runs on every node, outside the
//! election, and attracts the traffic for the assigned addresses. Without a pool, `at_nodes` gives Services ports
//! at the nodes' own addresses.
//! Modules are listed from the highest layer to the lowest.

mod run;

mod announcer;
mod bare_metal;
mod controllers;

mod at_nodes;

mod flags;
mod objects;
mod provider;

pub use flags::{COMPONENT, Flags};
pub use run::run;
