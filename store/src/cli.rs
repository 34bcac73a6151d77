//! Runs a command line: a member, or one of the subcommands.

use std::io::Write;
use std::process::ExitCode;

use anyhow::Context;
use keelson_base::error::chain;
use keelson_base::fatal::{self, Cause};
use serde_json::Value;

use crate::config::Config;
use crate::config::logging::Logging;
use crate::flags::{Action, CommandLine, FlagError, Flags, PassedOver, parse_command_line};
use crate::service::maintenance::ETCD_VERSION;
use crate::{admin, decompress, recover, restore, run, verify};

/// Threads that serve requests, beside the member's and the keeper's.
const WORKERS: usize = 2;

/// Runs the process's command line.
pub fn main() -> ExitCode {
    let outcome = match parse_command_line(std::env::args()) {
        Ok((line, passed_over)) => dispatch(line, &passed_over),
        Err(FlagError::Clap(error)) => fatal::require_flags(Err(error)),
        Err(error) => Err(error.into()),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("kube-store: {}", chain(error.as_ref()));
        Cause::of(error.as_ref()).report();
        ExitCode::FAILURE
    })
}

fn dispatch(line: CommandLine, passed_over: &PassedOver) -> anyhow::Result<ExitCode> {
    let CommandLine { command, flags } = line;
    if flags.version {
        println!(
            "etcd Version: {ETCD_VERSION}\nkube-store Version: {}",
            env!("CARGO_PKG_VERSION")
        );
        return Ok(ExitCode::SUCCESS);
    }
    start_logging(&flags)?;
    if !matches!(command, Some(Action::Admin(_) | Action::Maintenance(_))) {
        passed_over.warn();
    }
    let Some(command) = command else {
        let config = Config::try_from(flags)?;
        if keelson_base::settings::is_check_only() {
            return Ok(ExitCode::SUCCESS);
        }
        return Ok(keelson_base::runtime::main("kube-store", WORKERS, |shutdown| {
            run::run(config, shutdown)
        }));
    };
    match command {
        Action::Admin(command) => print(admin::run(&command)),
        Action::Maintenance(command) => print(admin::maintenance::run(&command)),
        Action::Verify { dir } => verify::verify(&run::data_dir(&dir), flags.wal_dir.as_deref()),
        Action::Restore(asked) => restore::restore(&Config::try_from(flags)?, &asked),
        Action::Decompress { dir } => decompress::decompress(&run::data_dir(&dir), flags.wal_dir.as_deref()),
        Action::Recover(asked) => recover::recover(&asked, flags.wal_dir.as_deref()),
    }?;
    Ok(ExitCode::SUCCESS)
}

/// Runs an administrative subcommand and prints its output.
fn print(command: impl Future<Output = Result<Value, admin::Error>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let output = runtime.block_on(command)?;
    Ok(writeln!(std::io::stdout(), "{output:#}")?)
}

fn start_logging(flags: &Flags) -> anyhow::Result<()> {
    let Logging { level, json, outputs } = Logging::try_from(flags)?;
    keelson_base::logging::init_to(level, json, &outputs).context("cannot open a file of --log-outputs")
}
