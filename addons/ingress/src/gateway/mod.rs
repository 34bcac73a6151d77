//! Compiles the objects of the Gateway API into the routing model. No I/O.
//!
//! `tenant` compiles one namespace's routes, each only when it changes. `layout` validates the listeners of one Gateway,
//! `attachment` decides which of them a route reaches, and `hosts` keeps that Gateway's routes by host. `model` passes each
//! change to the Gateways and hosts that it concerns.

pub mod annotations;
pub mod attachment;
mod filters;
pub mod hosts;
pub mod layout;
mod matches;
pub mod model;
pub mod objects;
pub mod policy;
pub mod problem;
pub mod record;
mod references;
pub mod route;
pub mod service;
pub mod spec;
pub mod tenant;

#[cfg(test)]
pub mod tests;
