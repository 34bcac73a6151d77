//! The flags of `start`.

use std::path::PathBuf;

/// Flags of `start`.
#[derive(clap::Args, Clone, Debug)]
pub struct Start {
    /// Directory of NAME.service files.
    #[arg(long)]
    pub units: PathBuf,
    /// Directory of pid files and of the readiness socket.
    #[arg(long)]
    pub run_dir: PathBuf,
    /// Directory of log files.
    #[arg(long)]
    pub log_dir: PathBuf,
    /// Stay in the foreground.
    #[arg(long)]
    pub foreground: bool,
}
