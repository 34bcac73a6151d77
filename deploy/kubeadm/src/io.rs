//! Files, child processes and terminal output. Nothing here knows about clusters.

pub mod files;
pub mod output;
pub mod process;
pub(crate) mod text;
pub mod yaml;
