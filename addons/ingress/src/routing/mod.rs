//! The model that Ingresses and the Gateway API are translated into: routes, their actions and options, and the
//! rules for owning a host. No I/O.

pub mod action;
pub mod backend;
pub mod challenges;
pub mod conditions;
pub mod configuration;
pub mod cors;
pub(crate) mod election;
pub mod expression;
pub mod frontend;
pub mod hosts;
pub mod nginx;
pub mod options;
pub mod ownership;
pub mod path;
pub mod protection;
pub mod proxy_ports;
pub mod quota;
pub mod reading;
pub mod reservations;
pub mod rewrite;
pub mod route;
pub mod settings;
pub mod snippet;
pub mod template;
pub mod values;
pub mod warnings;

pub use path::ACME_CHALLENGES;
pub use route::{Miss, Route};
