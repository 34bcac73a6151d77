//! Files, child processes and terminal output. Nothing here knows about clusters.

pub mod files;
pub mod output;
pub mod process;
pub(crate) mod progress;
pub(crate) mod text;
pub(crate) mod watch;
pub mod yaml;
