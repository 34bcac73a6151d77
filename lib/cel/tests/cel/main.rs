//! Expressions and hostile input.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod edges;
mod expressions;
mod hostile;
mod nests;
mod prices;
mod scalars;
mod versions;
mod work;
