//! cloud-controller-manager, with a provider for bare metal.
//!
//! The elected instance runs the node, route and service `controllers`, which reach the infrastructure only through
//! the `provider` trait. `bare_metal` implements it with address pools. The `announcer` runs on every node, outside the
//! election, and attracts the traffic for the assigned addresses.

mod announcer;
mod bare_metal;
mod controllers;
mod flags;
mod objects;
mod provider;
mod run;

pub use flags::Flags;
pub use run::run;

pub const COMPONENT: &str = "cloud-controller-manager";
