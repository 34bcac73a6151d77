//! What idle workers cost the control plane, and how that grows with their number.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::nodes::Nodes;
use super::plane::{PerProcess, Plane, Programs};
use super::sides::{Figures, Sides};
use crate::processes::loopback_bytes;

/// After the last worker has joined, until its first Lease renewal is over.
const WARM_UP: Duration = Duration::from_secs(15);

#[derive(Args, Debug)]
pub struct Options {
    #[command(flatten)]
    sides: Sides,
    /// Workers of the small cluster; the large one has ten times as many
    #[arg(long, default_value_t = 100)]
    nodes: usize,
    /// Duration of each measurement. Bookmarks come once a minute, so it should be whole minutes
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
}

#[derive(Args, Debug)]
pub struct Worker {
    /// An administrator's kubeconfig of a throwaway cluster, with its directory pki beside it
    #[arg(long, env = "KUBECONFIG")]
    kubeconfig: PathBuf,
    /// The name of the cluster's control node
    #[arg(long)]
    control_node: String,
}

/// Per second, except for the memory.
struct Cost {
    kib: f64,
    cpu_ms: PerProcess,
    memory_mib: PerProcess,
    incidents: f64,
}

pub async fn run(ours: &Programs, options: &Options) -> anyhow::Result<()> {
    options
        .sides
        .compare(ours, async |programs| measure(programs, options).await)
        .await
        .map(drop)
}

async fn measure(programs: &Programs, options: &Options) -> anyhow::Result<Figures> {
    let small = cost(programs, options.nodes, options.seconds).await?;
    let large = cost(programs, options.nodes * 10, options.seconds).await?;
    let cpu_growth = large.cpu_ms.iter().sum::<f64>() / small.cpu_ms.iter().sum::<f64>();
    Ok(vec![
        ("small cluster, KiB/s", vec![small.kib]),
        ("large cluster, KiB/s", vec![large.kib]),
        ("times the bytes", vec![large.kib / small.kib]),
        ("small cluster, CPU ms/s", small.cpu_ms),
        ("large cluster, CPU ms/s", large.cpu_ms),
        ("times the CPU", vec![cpu_growth]),
        ("small cluster, resident MiB", small.memory_mib),
        ("large cluster, resident MiB", large.memory_mib),
        (
            "failed connections and lost Leases",
            vec![small.incidents + large.incidents],
        ),
    ])
}

async fn cost(programs: &Programs, count: usize, seconds: u32) -> anyhow::Result<Cost> {
    let mut plane = Plane::start(programs).await?;
    let mut nodes = Nodes::start(&mut plane, count).await?;
    nodes.complete().await?;
    nodes.settled(&plane.connect().await?).await?;
    tokio::time::sleep(WARM_UP).await;
    let (cpu, bytes) = (plane.cpu_ms()?, loopback_bytes()?);
    tokio::time::sleep(Duration::from_secs(seconds.into())).await;
    let kib = (loopback_bytes()? - bytes) as f64 / 1024.0 / f64::from(seconds);
    let cpu_ms = plane.cpu_ms_each(&cpu, seconds as usize)?;
    plane.check()?;
    let met = nodes.take_incidents();
    Ok(Cost {
        kib,
        cpu_ms,
        memory_mib: plane.memory_mib()?,
        incidents: (met.refused_connections + met.broken_connections + met.lost_leases) as f64,
    })
}

/// Runs the worker `node-0` until the process is ended.
pub async fn worker(options: &Worker) -> anyhow::Result<()> {
    let mut nodes = Nodes::join(&options.kubeconfig, 1).await?;
    nodes.control_node.clone_from(&options.control_node);
    nodes.complete().await?;
    println!("all watches are open");
    std::future::pending().await
}
