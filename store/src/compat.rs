//! The command line without its later subcommands, kept for code outside this crate. The store does not use it.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use crate::flags::{FlagError, Flags, PassedOver, Restore, help, merge_sources, process_variables};

/// kube-store: a key-value store with etcd's v3 API.
#[derive(Debug, Parser)]
#[command(
    name = "kube-store",
    version,
    disable_version_flag = true,
    args_override_self = true,
    after_help = help()
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Option<Command>,
    #[command(flatten)]
    pub flags: Flags,
}

/// What the binary does besides serving.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Checks a data directory without changing it.
    Verify {
        /// The data directory.
        dir: PathBuf,
    },
    /// Creates a data directory for a new cluster from a kube-store or etcd snapshot.
    Restore(Restore),
    #[command(flatten)]
    Admin(crate::admin::Command),
}

/// Reads the command line, and what goes with it: the process's environment or a config file.
pub fn parse(arguments: impl Iterator<Item = String>) -> Result<(Cli, PassedOver), FlagError> {
    parse_with(arguments, process_variables())
}

/// `parse` in another environment.
pub fn parse_with(
    arguments: impl Iterator<Item = String>,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<(Cli, PassedOver), FlagError> {
    let (all, passed_over) = merge_sources(arguments, variables)?;
    Ok((Cli::try_parse_from(all)?, passed_over))
}
