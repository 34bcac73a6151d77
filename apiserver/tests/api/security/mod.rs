//! Authentication, authorization, TLS and fairness, tested against the server's binary.
//!
//! With `KEELSON_TEST_UPSTREAM=1` the same tests run against upstream's API server, to check their expectations.

mod advisories;
mod auditing;
mod authorizers;
pub mod backend;
mod claim_status;
mod connections;
mod depth;
mod expiring;
mod fairness;
mod flags;
mod manifests;
mod nodes;
mod page_gate;
mod permissions;
mod rights;
pub mod server;
mod signers;
mod starting;
mod stores;
mod token_policies;
mod tokens;
mod unsafe_deletion;
mod workers;
