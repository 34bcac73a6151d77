//! Bad days: generated pods on a node that runs short of a resource, under each kubelet.
//!
//! One test host has the API server. Each day and kubelet gets a host of its own inside that one.

mod driver;
mod judge;
mod link;
mod node;
mod plan;
mod pool;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use futures::StreamExt;
use serde_json::json;

use crate::api::Api;
use crate::compare::Report;
use crate::host::{self, Host};
use judge::Outcome;
use plan::Day;

#[derive(Args)]
pub struct Days {
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[arg(long, default_value_t = 10)]
    days: u16,
    /// Takes the days with these numbers instead
    #[arg(long, value_delimiter = ',')]
    only: Vec<u16>,
    /// Days that run side by side
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=30))]
    parallel: u16,
    /// How often a day that differs may run under upstream, whose result can depend on timing. Keelson runs once
    #[arg(long, default_value_t = 2)]
    upstream_runs: u8,
    /// Prints the days and runs nothing
    #[arg(long)]
    show: bool,
    /// Keeps outcomes and logs here, and reuses upstream's outcomes
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Directory of Keelson's kubelet (default: that of this program)
    #[arg(long, env = "KEELSON_BIN")]
    bin: Option<PathBuf>,
    /// This process runs under tests/harness/isolated.sh
    #[arg(long, hide = true)]
    inside: bool,
}

#[derive(Args)]
pub struct RecordDay {
    seed: u64,
    number: u16,
    kubelet: PathBuf,
    socket: PathBuf,
    out: PathBuf,
    #[arg(long)]
    upstream: bool,
}

impl RecordDay {
    pub async fn run(&self) -> Result<()> {
        let day = Day::generate(self.seed, self.number);
        driver::record(day, &self.kubelet, self.upstream, &self.socket, &self.out).await
    }
}

struct Run {
    seed: u64,
    upstream_runs: u8,
    directory: PathBuf,
    socket: PathBuf,
    ours: PathBuf,
    theirs: PathBuf,
    report: Report,
}

impl Days {
    /// Returns whether all days have passed.
    pub async fn run(&self) -> Result<bool> {
        let numbers = if self.only.is_empty() {
            Vec::from_iter(0..self.days)
        } else {
            self.only.clone()
        };
        if self.show {
            for number in numbers {
                println!("day {number}: {}", json!(Day::generate(self.seed, number)));
            }
            return Ok(true);
        }
        if !self.inside {
            let status = host::isolated()?
                .args(std::env::args_os().skip(1))
                .arg("--inside")
                .status();
            return Ok(status.context("start tests/harness/isolated.sh")?.success());
        }
        let (began, scratch) = (Instant::now(), tempfile::tempdir()?);
        let run = Run {
            seed: self.seed,
            upstream_runs: self.upstream_runs,
            directory: std::path::absolute(self.keep.as_deref().unwrap_or(scratch.path()))?,
            socket: scratch.path().join("api.sock"),
            ours: crate::our_kubelet(self.bin.as_deref())?,
            theirs: keelson_testkit::upstream::program("kubelet"),
            report: Report::new()?,
        };
        run.start_api_server().await?;
        let failure = async |number: u16| {
            let passed = run
                .compare(number)
                .await
                .inspect_err(|error| println!("day {number}: {error:#}"));
            (!passed.unwrap_or(false)).then_some(number)
        };
        let failures = futures::stream::iter(numbers.clone())
            .map(failure)
            .buffer_unordered(self.parallel.into());
        let failed: Vec<u16> = failures.filter_map(std::future::ready).collect().await;
        let (seed, count, seconds) = (self.seed, numbers.len(), began.elapsed().as_secs());
        println!(
            "seed {seed}: {count} days in {seconds} s, {} failed {failed:?}",
            failed.len()
        );
        Ok(failed.is_empty())
    }
}

impl Run {
    async fn start_api_server(&self) -> Result<()> {
        std::fs::create_dir_all(&self.directory)?;
        let (api, host) = (
            Api::new()?,
            Host::new(&self.ours, false, &self.directory.join("days"))?,
        );
        host.start_api_server(&api).await?;
        for priority in plan::PRIORITIES {
            let name = plan::class_name(priority);
            let class = json!({"kind": "PriorityClass", "metadata": {"name": name}, "value": priority});
            api.create("", &class).await?;
        }
        link::export(&self.socket)
    }

    /// Prints the day's result, and returns whether it has passed.
    async fn compare(&self, number: u16) -> Result<bool> {
        let day = Day::generate(self.seed, number);
        let (upstream, keelson) = tokio::join!(self.record(number, Some(1)), self.record(number, None));
        let (mut upstream, keelson, mut runs) = (upstream?, keelson?, 1);
        loop {
            let (mut lines, mut passed) = (String::new(), true);
            for (path, [theirs, ours]) in judge::differences(&day, &upstream, &keelson) {
                let why = self.report.why(&json!(day).to_string(), &path, [&theirs, &ours]);
                passed &= why.is_some();
                lines += &match why {
                    Some(why) => format!("\n  {path} is accepted: {why}"),
                    None => format!("\n  {path}\n    upstream {theirs}\n    keelson  {ours}"),
                };
            }
            let [theirs, ours] = [&upstream, &keelson].map(|side| side.removed.len());
            let (resource, verdict) = (day.resource, if passed { "passes" } else { "differs" });
            println!(
                "day {number} ({resource:?}) {verdict}: upstream's run {runs} removed {theirs}, Keelson {ours}{lines}"
            );
            if passed || runs >= self.upstream_runs {
                return Ok(passed);
            }
            runs += 1;
            upstream = self.record(number, Some(runs)).await?;
        }
    }

    /// Records one of upstream's runs, or else Keelson's.
    async fn record(&self, number: u16, upstream: Option<u8>) -> Result<Outcome> {
        let digest = crate::journal::digest(&json!(Day::generate(self.seed, number)).to_string());
        let side = upstream.map_or("keelson".into(), |run| format!("upstream-{run}"));
        let out = self
            .directory
            .join(format!("day-{number}-{}-{side}.json", &digest[..8]));
        if upstream.is_none() || !out.exists() {
            let kubelet: &Path = if upstream.is_some() {
                &self.theirs
            } else {
                &self.ours
            };
            let mut command = host::isolated()?;
            command.args(["record-day", &self.seed.to_string(), &number.to_string()]);
            command
                .args([kubelet, &self.socket, &out])
                .args(upstream.map(|_| "--upstream"));
            let output = tokio::task::spawn_blocking(move || command.output()).await??;
            ensure!(
                output.status.success(),
                "{side}: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        Ok(serde_json::from_slice(&std::fs::read(out)?)?)
    }
}
