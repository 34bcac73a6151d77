//! The same work on two control planes in alternation, with ratios per process and in total.

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use http::Method;

use super::nodes::{Goal, Nodes};
use super::plane::{NAMES, PerProcess, Plane, Programs};
use super::until;
use crate::bench::api::{Bench, fill, load, objects, watchers};

const CLIENTS: usize = 16;
/// Time for the controllers and the scheduler to catch up after the last write.
const SETTLE: Duration = Duration::from_secs(1);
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
    let (created, _) = cost(&plane, half, create(&bench, variety, 0..half, NO_SCHEDULER)).await?;
    let (applied, _) = cost(&plane, half, apply(&bench, variety, 0..half)).await?;
    let (scheduled, elapsed) = cost(&plane, half, async {
        create(&bench, variety, half..half * 2, "default-scheduler").await?;
        until("all pods are bound", async || Ok(nodes.pods() == half)).await
    })
    .await?;
    let (watched, _) = cost(&plane, 1, watchers::run(&bench, &options.fan_out)).await?;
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

/// CPU time per operation, and the elapsed time of all.
async fn cost(
    plane: &Plane,
    operations: usize,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<(PerProcess, Duration)> {
    let (before, began) = (plane.cpu_ms()?, Instant::now());
    work.await?;
    let elapsed = began.elapsed();
    tokio::time::sleep(SETTLE).await;
    let spent = plane.cpu_ms()?.into_iter().zip(before);
    Ok((
        spent
            .map(|(after, before)| (after - before) / operations as f64)
            .collect(),
        elapsed,
    ))
}

async fn create(
    bench: &Bench,
    variety: objects::Variety,
    numbers: Range<usize>,
    scheduler: &str,
) -> anyhow::Result<()> {
    let created = load::run(bench, numbers, CLIENTS, |connection, number| async move {
        let mut pod = variety.pod(&format!("pod-{number}"), number);
        pod["spec"]["schedulerName"] = scheduler.into();
        connection
            .ensure(&objects::pods(&objects::namespace(number)), objects::bytes(&pod))
            .await
    });
    created.await.map(drop)
}

async fn apply(bench: &Bench, variety: objects::Variety, numbers: Range<usize>) -> anyhow::Result<()> {
    let applied = load::run(bench, numbers, CLIENTS, |connection, number| async move {
        let mut pod = variety.pod(&format!("pod-{number}"), number);
        pod["metadata"]["labels"]["applied"] = "yes".into();
        let path = format!(
            "{}/pod-{number}?fieldManager=apply&force=true",
            objects::pods(&objects::namespace(number))
        );
        let headers = [("content-type", "application/apply-patch+yaml")];
        connection
            .run(Method::PATCH, &path, &headers, objects::bytes(&pod))
            .await
            .map(drop)
    });
    applied.await.map(drop)
}
