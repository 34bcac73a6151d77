//! The type tables and hostile input.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod hostile;
mod tables;
