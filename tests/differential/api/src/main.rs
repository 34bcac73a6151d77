//! Sends the same generated requests to Keelson's API server and to upstream's, and compares the responses.

mod case;
mod compare;
mod generators;
mod known;
mod runner;
mod servers;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Parser;

/// Compare Keelson's API server with upstream's on generated requests.
#[derive(Parser)]
struct Options {
    /// Approximate number of generated requests.
    #[arg(long, default_value_t = 1500)]
    requests: usize,
    /// Seed for the generators.
    #[arg(long, env = "KEELSON_SEED", default_value_t = 1)]
    seed: u64,
    /// Run only the suites whose name matches this regular expression.
    #[arg(long, default_value = "")]
    only: regex::Regex,
    /// Run only the cases whose name matches this regular expression.
    #[arg(long, default_value = "", requires = "only")]
    case: regex::Regex,
    /// Write the failed cases and their differences to this JSON file.
    #[arg(long)]
    report: Option<PathBuf>,
    /// Run the cases of a report instead of generating new ones.
    #[arg(long)]
    replay: Option<PathBuf>,
    /// Print how many requests needed each entry of the two lists.
    #[arg(long)]
    entries: bool,
    /// Directory with Keelson's kube-apiserver and kube-store [default: the build directory].
    #[arg(long, env = "KEELSON_BIN")]
    bin: Option<PathBuf>,
    /// Directory with the samples and the known differences.
    #[arg(long, default_value = env!("CARGO_MANIFEST_DIR"), hide_default_value = true)]
    data: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    run(&Options::parse()).await
}

async fn run(options: &Options) -> Result<()> {
    let known = known::Known::load(&options.data)?;
    let servers = servers::Servers::start(options.bin.as_deref(), &known.upstream_flags).await?;
    let suites = match &options.replay {
        Some(report) => serde_json::from_slice(&std::fs::read(report)?)?,
        None => generators::suites(options, &known, &servers.upstream).await?,
    };
    let runner = runner::Runner::new(&servers, &known);
    let mut failed = Vec::new();
    for mut suite in suites
        .into_iter()
        .filter(|suite| options.only.is_match(&suite.name))
    {
        suite.cases.retain(|case| options.case.is_match(&case.name));
        failed.extend(runner.run(suite).await?);
    }
    if let Some(report) = &options.report {
        std::fs::write(report, serde_json::to_vec(&failed)?)?;
    }
    if options.entries {
        let mut usage = known.usage();
        usage.sort_by_key(|(requests, ..)| std::cmp::Reverse(*requests));
        for (requests, reason, label) in usage {
            println!("{requests:6} {reason:?} {label}");
        }
    }
    let totals = runner.totals();
    println!(
        "seed {}: {} requests, {} accepted by upstream, {} unexplained",
        options.seed, totals.requests, totals.accepted, totals.unexplained
    );
    for (reason, requests) in &totals.explained {
        let percent = 100.0 * *requests as f64 / totals.requests as f64;
        println!("  {reason:?}: {requests} ({percent:.2}%)");
    }
    ensure!(totals.requests > 0, "no suite matches --only");
    ensure!(failed.is_empty(), "the API servers differ");
    if options.only.as_str().is_empty() && options.replay.is_none() {
        known.check_shown()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn short_run_finds_no_unexplained_difference() {
        run(&Options::parse_from(["keelson-differential"])).await.unwrap();
    }
}
