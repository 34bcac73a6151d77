//! Runs the systemd units of a node on a host without systemd.
//!
//! `start` puts itself in the background, starts every unit of a directory, restarts those that exit, and writes
//! `NAME.pid` and `NAME.log`; `stop` ends them all in reverse order. It supports ExecStart, Environment,
//! EnvironmentFile, After, Restart, RestartSec, RestartKillSignal, FileDescriptorStoreMax and TimeoutStopSec.
//! Users, sandboxes and watchdogs need systemd.
//!
//! One thread, no timers while nothing happens: it sleeps in `poll` on signals and readiness messages.

mod daemon;
mod descriptors;
mod events;
mod flags;
mod unit_file;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

pub use flags::Start;

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "keelson-supervisor",
    version,
    about = "Runs the units of a node on a host without systemd"
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start all units in the background and return once they run.
    Start(Start),
    /// Stop all units and the supervisor.
    Stop {
        /// Directory of pid files.
        #[arg(long)]
        run_dir: PathBuf,
    },
}

/// Runs the command.
pub fn run(cli: Cli) -> ExitCode {
    let outcome = match cli.command {
        Command::Start(start) => daemon::start(&start),
        Command::Stop { run_dir } => daemon::stop(&run_dir),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("keelson-supervisor: {error:#}");
            ExitCode::FAILURE
        }
    }
}
