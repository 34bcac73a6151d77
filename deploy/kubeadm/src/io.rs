//! Files, child processes and terminal output. Nothing here knows about clusters.

pub(crate) mod age;
pub mod files;
pub(crate) mod https;
pub(crate) mod inode;
pub mod output;
pub(crate) mod ownership;
pub mod process;
pub(crate) mod progress;
pub(crate) mod stream;
pub(crate) mod text;
pub(crate) mod watch;
pub mod yaml;
