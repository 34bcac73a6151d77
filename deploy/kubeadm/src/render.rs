//! Units, configuration files and API objects, as functions of the model.

pub(crate) mod changes;
pub(crate) mod firewall;
pub mod objects;
pub(crate) mod openings;
pub mod rbac;
pub(crate) mod registries;
pub mod units;
mod wildcard;
