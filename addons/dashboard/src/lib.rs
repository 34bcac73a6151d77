//! The dashboard's server: serves the page in `web/` and forwards the page's API requests.
//!
//! Invariant: this program has no API credentials. A forwarded request carries only the bearer token that came with it.

mod server;

mod routes;

mod assets;
mod flags;
mod forward;

mod limits;
mod terminal;

pub use flags::Flags;
pub use server::Server;
