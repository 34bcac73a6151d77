//! A seeded fault campaign on three control nodes and two workers; see tests/system/campaign/README.md.
//!
//! `schedule` turns a seed into rounds, `campaign` runs them while `clients` record a `history`, and `check` judges it.

mod advice;
mod api;
mod campaign;
mod check;
mod clients;
mod cluster;
mod damage;
mod faults;
mod history;
mod node;
mod operations;
mod probe;
mod processes;
mod recovery;
mod schedule;
mod status;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;

/// Injects faults into a cluster of five systemd-nspawn machines and checks what its clients see. Needs root.
#[derive(Debug, Parser)]
struct Options {
    /// Determines the schedule.
    #[arg(long)]
    seed: u64,
    /// Run rounds until at least this many faults were injected.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    faults: u16,
    /// Print the schedule and exit.
    #[arg(long)]
    print: bool,
    /// The programs to package.
    #[arg(long, env = "KEELSON_BIN", default_value = "target/release")]
    bin_dir: PathBuf,
    /// Install this Debian package instead.
    #[arg(long)]
    package: Option<PathBuf>,
    /// A failed run keeps its history and logs in a directory below this one.
    #[arg(long, default_value = "target/campaign")]
    out: PathBuf,
    /// Leave the machines of a failed run as they are.
    #[arg(long)]
    keep: bool,
}

impl Options {
    /// The flag that names what is installed, and its path.
    fn programs(&self) -> (&str, &Path) {
        self.package
            .as_deref()
            .map_or(("--bin-dir", &self.bin_dir), |package| ("--package", package))
    }
}

fn main() -> anyhow::Result<ExitCode> {
    let options = Options::parse();
    let rounds = schedule::plan(options.seed, options.faults.into());
    if options.print {
        for (index, round) in rounds.iter().enumerate() {
            print!("round {}\n{round}", index + 1);
        }
        return Ok(ExitCode::SUCCESS);
    }
    // One thread, which enters the machines' network namespace.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let passed = runtime.block_on(campaign::run(&options, &rounds))?;
    Ok(if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
