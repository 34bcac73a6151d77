//! Process infrastructure for all programs: settings, TLS, listeners, logging, metrics, health endpoints, shutdown.
//!
//! Invariant: TLS is configured here and nowhere else, with one crypto provider, so that a change of policy is one edit.

mod accept;
mod any_client;
mod any_server;
pub mod clock;
pub mod deflate;
pub mod dial;
pub mod durable;
pub mod error;
pub mod fatal;
pub mod files;
mod footprint;
pub mod headers;
pub mod health;
pub mod host;
pub mod kubeconfig;
pub mod listener;
pub mod log_lines;
pub mod logging;
pub mod metrics;
pub mod notify;
pub mod runtime;
pub mod self_signed;
pub mod series;
pub mod settings;
pub mod shutdown;
pub mod socket;
pub mod spdy;
pub mod static_pods;
pub mod tls;
pub mod untrusted;
pub mod version;
pub mod websocket;
pub mod zpages;

pub use accept::accept;
pub use any_client::{any_client, any_client_naming, any_client_of};
pub use any_server::any_server_config;
pub use settings as unused_flags;
pub use shutdown::Shutdown;
