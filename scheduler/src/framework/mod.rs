//! The scheduling framework: plugins, the profiles that enable them, and the cache of their results.

pub mod args;
pub mod columns;
pub mod plugins;
pub mod profile;
mod reserve;
