//! The ingress controller: an HTTP reverse proxy on every node.
//!
//! `routing` compiles Ingresses into a table (pure), `watches` keeps it current and `proxy` serves requests from it.
//! One elected instance runs `controller`, which writes status and events and copies the certificates in use into the
//! add-on's namespace. The other instances can read no Secret outside that namespace.

mod certificate;
mod controller;
mod flags;
mod limits;
mod proxy;
mod publish;
mod routing;
mod run;
mod watches;

pub use flags::Flags;
pub use run::run;

/// The name of the program, and of its namespace, Service, Lease and ConfigMap.
pub const COMPONENT: &str = "keelson-ingress";
