//! The ingress controller: an HTTP reverse proxy on every node.
//!
//! | Part | Modules |
//! |---|---|
//! | Model | `ingress` and `gateway` translate objects into `routing`. `watches` keeps the result in `state`. |
//! | Proxy | `proxy` serves requests from `state`. It can read no Secret outside the add-on's namespace. |
//! | Controller | `controller` writes status and records, and copies the Secrets in use. `acme` orders certificates. |
//!
//! The proxy and the controller use the model, and never each other.

mod cli;

mod run;

mod health;
mod webhook;

mod check;

mod controller;

mod acme;
mod publish;

mod proxy;

mod watches;

mod cache;
mod state;

mod gateway;
mod ingress;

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
