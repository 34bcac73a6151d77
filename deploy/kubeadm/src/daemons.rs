//! The long-running services of every node. They share the lower layers with the installer, but no command or phase.

pub mod agent;
pub mod balancer;
