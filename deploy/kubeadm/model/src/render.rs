//! Units, configuration files and API objects, as functions of the model.

pub mod changes;
pub mod dns_pods;
pub mod firewall;
pub mod objects;
pub mod openings;
pub mod rbac;
pub mod registries;
pub mod risks;
pub mod units;
mod wildcard;
pub mod withdrawals;
