//! The ingress controller: an HTTP reverse proxy on every node.
//!
//! `routing` has the routing model and compiles Ingresses into it, and `gateway` compiles the Gateway API into it; both are pure.
//! `watches` keeps the model current from `cache`, and `proxy` serves requests from it.
//! One elected instance runs `controller`, which writes status and events and copies the certificates in use into the
//! add-on's namespace. The other instances can read no Secret outside that namespace. The controller also runs `acme`,
//! which orders certificates.

mod cli;

mod run;

mod webhook;

mod check;

mod controller;

mod acme;
mod publish;

mod watches;

mod proxy;

mod cache;

mod gateway;

mod credentials;

mod certificate;

mod routing;

mod flags;

mod limits;
mod program;

pub use cli::run_command_line;
pub use flags::Flags;
pub use program::COMPONENT;
pub use run::{main, run};
