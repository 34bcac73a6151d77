//! The same work on two control planes in alternation, with ratios per process and in total.

use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;

use super::nodes::Nodes;
use super::plane::{PerProcess, Plane, Programs};
use super::sides::{Figures, Sides};
use super::until;
use super::watches::Watches;
use super::working_set::Cgroup;
use crate::api::{Bench, fill, load, objects, watchers};

const CLIENTS: usize = 16;

#[derive(Args, Debug)]
pub struct Options {
    #[command(flatten)]
    sides: Sides,
    /// Simulated workers
    #[arg(long, default_value_t = 1_000)]
    nodes: usize,
    /// Pods, which are all scheduled and started
    #[arg(long, default_value_t = 10_000)]
    pods: usize,
    #[command(flatten)]
    variety: objects::Variety,
    #[command(flatten)]
    fan_out: watchers::Options,
}

pub async fn run(ours: &Programs, options: &Options) -> anyhow::Result<()> {
    options
        .sides
        .compare(ours, async |programs| measure(programs, options).await)
        .await
        .map(drop)
}

async fn measure(programs: &Programs, options: &Options) -> anyhow::Result<Figures> {
    let cgroup = Cgroup::create()?;
    let mut plane = Plane::start_in(programs, &cgroup).await?;
    fill::make_namespaces(&plane.connect().await?).await?;
    let mut nodes = Nodes::start(&mut plane, options.nodes).await?;
    nodes.complete().await?;
    let bench = plane.connect().await?;
    let _informer = Watches::pod_informer(&bench.cluster).await?;
    nodes.settled(&bench).await?;
    let meter = Meter {
        plane: &plane,
        nodes: &nodes,
        bench: &bench,
    };
    let pods = encode(options.variety, options.pods);
    let (scheduled, elapsed) = meter.cost(pods.len(), run_pods(&bench, &nodes, &pods)).await?;
    let (watched, _) = meter.cost(1, watchers::run(&bench, &options.fan_out)).await?;
    plane.check()?;
    Ok(vec![
        ("create, schedule and start, CPU ms", scheduled),
        (
            "create, schedule and start, pods/s",
            vec![pods.len() as f64 / elapsed.as_secs_f64()],
        ),
        ("watchers, CPU ms", watched),
        ("resident memory, MiB", plane.memory_mib()?),
        ("anonymous memory, MiB", plane.anonymous_mib()?),
        ("working set, MiB", vec![cgroup.working_set_mib()?]),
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
        Ok((self.plane.cpu_ms_each(&before, operations)?, elapsed))
    }
}

/// Request bodies are made in advance, because the client shares the CPUs with the servers.
pub fn encode(variety: objects::Variety, count: usize) -> Vec<Bytes> {
    let body = |number: usize| objects::bytes(&variety.pod(&format!("pod-{number}"), number));
    (0..count).map(body).collect()
}

/// Creates the pods, and waits until the nodes have started them all.
pub async fn run_pods(bench: &Bench, nodes: &Nodes, pods: &[Bytes]) -> anyhow::Result<()> {
    let created = load::run(bench, 0..pods.len(), CLIENTS, |connection, index| async move {
        let path = objects::pods(&objects::namespace(index));
        connection.ensure(&path, pods[index].clone()).await
    });
    created.await?;
    until("all pods run", async || Ok(nodes.pods() == pods.len())).await
}
