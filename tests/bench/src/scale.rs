//! Whole control planes on loopback, with simulated nodes.

mod chart;
mod compare;
mod crds;
mod delivery;
mod endurance;
mod failover;
mod growth;
mod idle;
mod instructions;
mod nodes;
mod overload;
mod plane;
mod requests;
mod samples;
mod sides;
mod watches;
mod working_set;
mod workloads;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};

/// How long a benchmark waits for the cluster to reach a state.
const PATIENCE: Duration = Duration::from_secs(600);
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Options of the control plane benchmarks.
#[derive(Args, Debug)]
pub struct Options {
    /// Directory of Keelson's programs [default: that of this program]
    #[arg(long, global = true)]
    bin: Option<PathBuf>,
    #[command(subcommand)]
    run: Run,
}

#[derive(Debug, Subcommand)]
enum Run {
    /// Upstream and Keelson in alternation: CPU and memory per process, and their ratios
    Compare(compare::Options),
    /// The same for single requests: lists by label, patches and applies of several kinds
    Requests(requests::Options),
    /// The same for watchers on their own connections, beside bare TLS writes of the same bytes
    Watchers(delivery::Options),
    /// The same for memory with many CRDs, and for /livez beside installations, OpenAPI requests and large lists
    Crds(crds::Options),
    /// The same for the bytes and CPU time of an idle cluster, and of one with ten times the workers
    Idle(idle::Options),
    /// One simulated worker in a running cluster; tests/system/machines/simulated-worker.sh starts it
    Worker(idle::Worker),
    /// A month of a 20-node cluster, replayed on a running one; tests/system/endurance/run.sh starts it
    Endurance(endurance::Options),
    /// A large cluster: memory, latency during a rollout, and node health after an API server restart
    Capacity(workloads::Capacity),
    /// A large cluster with three control nodes: node health and a rollout after the loss of one
    Failover(failover::Options),
    /// Latency during and after several times the writes that the API server can serve
    Overload(overload::Options),
    /// Memory and disk while pods are replaced continuously
    Churn(workloads::Churn),
    /// CPU time for some objects and for ten times as many
    Growth(growth::Options),
}

/// Runs one benchmark and prints its figures.
///
/// # Errors
/// A program fails to start, or a request fails.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let own = std::env::current_exe()?;
    let bin = options
        .bin
        .as_deref()
        .or(own.parent())
        .context("no directory of programs")?;
    let programs = plane::Programs::keelson(&bin.canonicalize()?);
    match &options.run {
        Run::Compare(options) => compare::run(&programs, options).await,
        Run::Requests(options) => requests::run(&programs, options).await,
        Run::Watchers(options) => delivery::run(&programs, options).await,
        Run::Crds(options) => crds::run(&programs, options).await,
        Run::Idle(options) => idle::run(&programs, options).await,
        Run::Worker(options) => idle::worker(options).await,
        Run::Endurance(options) => endurance::run(options).await,
        Run::Capacity(options) => workloads::capacity(&programs, options).await,
        Run::Failover(options) => failover::run(&programs, options).await,
        Run::Overload(options) => overload::run(&programs, options).await,
        Run::Growth(options) => growth::run(&programs, options).await,
        Run::Churn(options) => workloads::churn(&programs, options).await,
    }
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let began = Instant::now();
    while !condition().await? {
        ensure!(began.elapsed() < PATIENCE, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}
