//! The type tables, packed field sets and hostile input.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod hostile;
mod packing;
mod tables;
