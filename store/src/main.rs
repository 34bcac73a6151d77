//! The kube-store binary: etcd's flags, and the subcommands.

use std::io::Write;
use std::process::ExitCode;

use anyhow::Context;
use keelson_base::error::chain;
use kube_store::config::Config;
use kube_store::config::logging::Logging;
use kube_store::flags::{Command, FlagError, Flags, parse};
use kube_store::service::maintenance::ETCD_VERSION;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Threads that serve requests, beside the member's and the keeper's.
const WORKERS: usize = 2;

fn main() -> ExitCode {
    let (cli, passed_over) = match parse(std::env::args()) {
        Ok(parsed) => parsed,
        Err(FlagError::Clap(error)) => error.exit(),
        Err(error) => return fail(&error),
    };
    if cli.flags.version {
        println!(
            "etcd Version: {ETCD_VERSION}\nkube-store Version: {}",
            env!("CARGO_PKG_VERSION")
        );
        return ExitCode::SUCCESS;
    }
    if let Err(error) = start_logging(&cli.flags) {
        return fail(error.as_ref());
    }
    if let Some(Command::Admin(command)) = &cli.command {
        return administer(command).map_or_else(|error| fail(error.as_ref()), |()| ExitCode::SUCCESS);
    }
    passed_over.warn();
    if let Some(Command::Verify { dir }) = &cli.command {
        let wal_dir = cli.flags.wal_dir.as_deref();
        let outcome = kube_store::verify::verify(&kube_store::run::data_dir(dir), wal_dir);
        return outcome.map_or_else(|error| fail(error.as_ref()), |()| ExitCode::SUCCESS);
    }
    let config = match Config::try_from(cli.flags) {
        Ok(config) => config,
        Err(error) => return fail(&error),
    };
    if let Some(Command::Restore(asked)) = &cli.command {
        let outcome = kube_store::restore::restore(&config, asked);
        return outcome.map_or_else(|error| fail(error.as_ref()), |()| ExitCode::SUCCESS);
    }
    keelson_base::runtime::main("kube-store", WORKERS, |shutdown| {
        kube_store::run::run(config, shutdown)
    })
}

fn administer(command: &kube_store::admin::Command) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let output = runtime.block_on(kube_store::admin::run(command))?;
    Ok(writeln!(std::io::stdout(), "{output:#}")?)
}

fn start_logging(flags: &Flags) -> anyhow::Result<()> {
    let Logging { level, json, outputs } = Logging::try_from(flags)?;
    keelson_base::logging::init_to(level, json, &outputs).context("cannot open a file of --log-outputs")
}

fn fail(error: &dyn std::error::Error) -> ExitCode {
    eprintln!("kube-store: {}", chain(error));
    ExitCode::FAILURE
}
