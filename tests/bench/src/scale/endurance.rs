//! Replays a month of a 20-node cluster on a running one, and fails if anything keeps growing.

mod hour;
mod levels;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, ensure};
use clap::Args;
use futures::future::try_join_all;

use self::levels::Levels;
use super::nodes::Nodes;
use super::watches::Watches;
use crate::api::Bench;
use crate::api::connection::JSON;

/// Beside the cluster's real node.
const SIMULATED_NODES: usize = 19;
/// An hour mostly waits for controllers, so several run at once. Samples are taken between these batches.
const HOURS_PER_BATCH: u32 = 4;

#[derive(Args, Debug)]
pub struct Options {
    /// A throwaway cluster with one node and all add-ons
    #[arg(long, env = "KUBECONFIG")]
    kubeconfig: PathBuf,
    /// A program that prints one line for each quantity: its name, a space and its value
    #[arg(long)]
    sampler: PathBuf,
    /// Hours to replay, rounded up to a multiple of 16. The real node runs seven pods in each
    #[arg(long, default_value_t = 720, value_parser = clap::value_parser!(u32).range(1..))]
    hours: u32,
    /// Lease renewals in an hour; the default is that of 20 nodes
    #[arg(long, default_value_t = 7_200)]
    renewals: usize,
    /// Leave one watch open in each hour, which the test must report
    #[arg(long)]
    plant_leak: bool,
}

pub async fn run(options: &Options) -> anyhow::Result<()> {
    let _nodes = Nodes::register(&options.kubeconfig, SIMULATED_NODES).await?;
    let (mut levels, mut leaked, began) = (Levels::default(), Watches::default(), Instant::now());
    for batch in 0..options.hours.div_ceil(HOURS_PER_BATCH).next_multiple_of(4) {
        let bench = Bench::connect(&options.kubeconfig).await?;
        let hours = batch * HOURS_PER_BATCH..(batch + 1) * HOURS_PER_BATCH;
        try_join_all(
            hours
                .clone()
                .map(|number| hour::replay(&bench, number, options.renewals)),
        )
        .await?;
        for _ in hours.clone().filter(|_| options.plant_leak) {
            leaked
                .open(&bench.cluster, "/api/v1/podtemplates?watch=true", JSON)
                .await?;
        }
        levels.add(&sample(&options.sampler)?)?;
        println!("{} hours after {} s", hours.end, began.elapsed().as_secs());
    }
    print!("{levels}");
    let growing = levels.growing();
    ensure!(growing.is_empty(), "these keep growing: {}", growing.join(", "));
    Ok(())
}

fn sample(program: &Path) -> anyhow::Result<String> {
    let output = Command::new(program).stderr(Stdio::inherit()).output();
    let output = output.context("run the sampler")?;
    ensure!(output.status.success(), "the sampler failed");
    Ok(String::from_utf8(output.stdout)?)
}
