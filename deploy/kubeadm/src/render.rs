//! Units, configuration files and API objects, as functions of the model.

pub(crate) mod changes;
pub mod objects;
pub mod rbac;
pub(crate) mod registries;
pub mod units;
