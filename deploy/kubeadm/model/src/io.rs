//! Files, child processes and terminal output. Nothing here knows about clusters.

pub mod age;
mod changes;
pub mod files;
pub mod https;
pub mod inode;
pub mod output;
pub mod ownership;
pub mod process;
pub mod progress;
pub mod stream;
pub mod text;
pub mod watch;
pub mod yaml;
