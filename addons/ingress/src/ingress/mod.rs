//! Translates Ingresses into the routing model. No I/O.
//!
//! `tenant` compiles one namespace, `claims` assigns the hosts, and `compile` joins the namespaces into a `Table`.

mod actions;
mod admission;
pub mod authenticators;
mod claims;
pub mod compile;
mod index;
mod lookup;
pub mod record;
mod report;
mod rules;
mod table;
pub mod tenant;
mod unlisted;

pub use table::{Owner, Table};

#[cfg(test)]
mod incremental_tests;
#[cfg(test)]
mod isolation_tests;
#[cfg(test)]
mod reading_tests;
#[cfg(test)]
pub mod tests;
