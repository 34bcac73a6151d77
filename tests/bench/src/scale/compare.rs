//! The same work on two control planes in alternation, with ratios per process and in total.

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::Value;

use super::nodes::{Goal, Nodes};
use super::plane::{NAMES, PerProcess, Plane, Programs};
use super::until;
use crate::api::{Bench, fill, load, objects, watchers};

const CLIENTS: usize = 16;
/// A scheduler that does not exist, for pods that must stay unscheduled.
const NO_SCHEDULER: &str = "none";

#[derive(Args, Debug)]
pub struct Options {
    /// Compare with the Keelson programs in this directory instead of upstream
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Runs of each side; the figures are their medians
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Simulated nodes
    #[arg(long, default_value_t = 1_000)]
    nodes: usize,
    /// Pods in all: half are created and applied, the others created and scheduled
    #[arg(long, default_value_t = 10_000)]
    pods: usize,
    #[command(flatten)]
    variety: objects::Variety,
    #[command(flatten)]
    fan_out: watchers::Options,
}

type Figures = Vec<(&'static str, PerProcess)>;

pub async fn run(ours: &Programs, options: &Options) -> anyhow::Result<()> {
    let other = match &options.baseline {
        Some(dir) => Programs::keelson(&dir.canonicalize()?),
        None => ours.upstream(),
    };
    let mut runs = [Vec::new(), Vec::new()];
    for _ in 0..options.rounds {
        runs[0].push(measure(&other, options).await?);
        runs[1].push(measure(ours, options).await?);
    }
    println!("\n{:36}{:>12}{:>12}{:>8}", "", "baseline", "Keelson", "ratio");
    for (row, (work, values)) in runs[0][0].iter().enumerate() {
        let print = |name: &str, processes: Range<usize>| {
            let [other, ours] = runs.each_ref().map(|side| {
                median(
                    side.iter()
                        .map(|run| run[row].1[processes.clone()].iter().sum())
                        .collect(),
                )
            });
            println!("{name:36}{other:>12.2}{ours:>12.2}{:>8.3}", ours / other);
        };
        print(work, 0..values.len());
        for (index, name) in NAMES.iter().enumerate().filter(|_| values.len() > 1) {
            print(&format!("  {name}"), index..index + 1);
        }
    }
    Ok(())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}

async fn measure(programs: &Programs, options: &Options) -> anyhow::Result<Figures> {
    let mut plane = Plane::start(programs).await?;
    let (bench, half) = (plane.connect().await?, options.pods / 2);
    let variety = options.variety;
    fill::make_namespaces(&bench).await?;
    let nodes = Nodes::start(&mut plane, options.nodes, Goal::Bound).await?;
    nodes.settled(&bench).await?;
    let meter = Meter {
        plane: &plane,
        nodes: &nodes,
        bench: &bench,
    };
    let pods = encode(variety, 0..half, |pod| {
        pod["spec"]["schedulerName"] = NO_SCHEDULER.into()
    });
    let (created, _) = meter.cost(half, create(&bench, 0, &pods)).await?;
    let pods = encode(variety, 0..half, |pod| {
        pod["metadata"]["labels"]["applied"] = "yes".into()
    });
    let (applied, _) = meter.cost(half, apply(&bench, &pods)).await?;
    let pods = encode(variety, half..half * 2, |pod| {
        pod["spec"]["schedulerName"] = "default-scheduler".into()
    });
    let schedule = async {
        create(&bench, half, &pods).await?;
        until("all pods are bound", async || Ok(nodes.pods() == half)).await
    };
    let (scheduled, elapsed) = meter.cost(half, schedule).await?;
    let (watched, _) = meter.cost(1, watchers::run(&bench, &options.fan_out)).await?;
    plane.check()?;
    Ok(vec![
        ("create a pod, CPU ms", created),
        ("apply a pod, CPU ms", applied),
        ("create and schedule, CPU ms", scheduled),
        (
            "create and schedule, pods/s",
            vec![half as f64 / elapsed.as_secs_f64()],
        ),
        ("watchers, CPU ms", watched),
        ("memory, MiB", plane.memory_mib()?),
    ])
}

struct Meter<'a> {
    plane: &'a Plane,
    nodes: &'a Nodes,
    bench: &'a Bench,
}

impl Meter<'_> {
    /// CPU time per operation, including the writes that follow from it, and the elapsed time of the work itself.
    async fn cost(
        &self,
        operations: usize,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<(PerProcess, Duration)> {
        let (before, began) = (self.plane.cpu_ms()?, Instant::now());
        work.await?;
        let elapsed = began.elapsed();
        self.nodes.settled(self.bench).await?;
        let spent = self.plane.cpu_ms()?.into_iter().zip(before);
        let each = spent.map(|(after, before)| (after - before) / operations as f64);
        Ok((each.collect(), elapsed))
    }
}

/// Request bodies are made in advance, because the client shares the CPUs with the servers.
fn encode(variety: objects::Variety, numbers: Range<usize>, change: fn(&mut Value)) -> Vec<Bytes> {
    let body = |number| {
        let mut pod = variety.pod(&format!("pod-{number}"), number);
        change(&mut pod);
        objects::bytes(&pod)
    };
    numbers.map(body).collect()
}

async fn create(bench: &Bench, first: usize, pods: &[Bytes]) -> anyhow::Result<()> {
    let created = load::run(bench, 0..pods.len(), CLIENTS, |connection, index| async move {
        let path = objects::pods(&objects::namespace(first + index));
        connection.ensure(&path, pods[index].clone()).await
    });
    created.await.map(drop)
}

async fn apply(bench: &Bench, pods: &[Bytes]) -> anyhow::Result<()> {
    let applied = load::run(bench, 0..pods.len(), CLIENTS, |connection, number| async move {
        let path = format!(
            "{}/pod-{number}?fieldManager=apply&force=true",
            objects::pods(&objects::namespace(number))
        );
        let headers = [("content-type", "application/apply-patch+yaml")];
        connection
            .run(Method::PATCH, &path, &headers, pods[number].clone())
            .await
            .map(drop)
    });
    applied.await.map(drop)
}
