//! Configuration files and hostile input.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod configuration;
mod hostile;
