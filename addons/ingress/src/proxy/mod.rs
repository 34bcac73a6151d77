//! The reverse proxy.
//!
//! `server` hands each connection to a worker thread, which has its own runtime and its own `pool` of backend
//! connections, so a request never changes threads. `serving` speaks to the client and `request` handles one
//! request, as `pipeline` decides. Each request reads the current table, so configuration changes close no connection.

mod activity;
mod body;
mod budget;
mod buffering;
mod client_certificate;
mod connection;
mod datagrams;
mod error;
mod frontend;
mod gzip;
mod headers;
mod linger;
mod materials;
mod metrics;
mod mirror;
mod offload;
mod pipeline;
mod pool;
pub mod ports;
mod preface;
mod rate;
mod remote;
mod request;
mod reserve;
mod retry;
mod server;
mod serving;
mod shared;
pub mod sockets;
mod subrequest;
mod syntax;

pub use server::Server;
pub use shared::Shared;

#[cfg(test)]
mod tests;
