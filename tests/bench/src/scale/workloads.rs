//! Long runs on one control plane whose pods belong to Deployments.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;
use futures::future::maybe_done;
use serde_json::json;

use super::nodes::{self, Incidents, Nodes};
use super::plane::{NAMES, PerProcess, Plane, Programs};
use super::watches::Watches;
use super::{median, samples, until};
use crate::api::connection::{Cluster, Connection};
use crate::api::load::{millis, percentile};
use crate::api::{fill, objects};
use crate::processes::cpu_us;

const WORKERS: usize = 5_000;
pub const PODS_PER_WORKER: usize = 30;
pub const REPLICAS: usize = 100;
/// Pods that may be on their way while the cluster is filled.
const STARTING_MAX: usize = 500;
/// Deployments in the measured rollout.
const ROLLED: usize = 20;
/// Longer than the node monitor's grace period.
pub const OBSERVATION: Duration = Duration::from_secs(70);

#[derive(Args, Debug)]
pub struct Capacity {
    /// Simulated workers [default: 5000, or as many as the hard limit of open files allows]
    #[arg(long)]
    nodes: Option<usize>,
    /// Running pods, rounded up to hundreds [default: 30 for each worker]
    #[arg(long)]
    pods: Option<usize>,
    /// Rollouts and restarts on the filled cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Fill the cluster through this API server, so that the restarts are those after an upgrade
    #[arg(long)]
    old_api_server: Option<PathBuf>,
    #[command(flatten)]
    variety: objects::Variety,
}

#[derive(Args, Debug)]
pub struct Churn {
    /// Length of the run
    #[arg(long, default_value_t = 30)]
    minutes: u32,
    /// Deployments of 100 pods; each is rolled once a minute
    #[arg(long, default_value_t = 10)]
    deployments: usize,
    #[command(flatten)]
    variety: objects::Variety,
}

fn collection(number: usize) -> String {
    format!(
        "/apis/apps/v1/namespaces/{}/deployments",
        objects::namespace(number)
    )
}

pub async fn populate(
    plane: &mut Plane,
    nodes: usize,
    deployments: usize,
    variety: objects::Variety,
) -> anyhow::Result<Nodes> {
    let bench = plane.connect().await?;
    fill::make_namespaces(&bench).await?;
    let nodes = Nodes::start(plane, nodes).await?;
    // The server may have closed the idle connections meanwhile.
    let bench = plane.connect().await?;
    let began = Instant::now();
    for number in 0..deployments {
        let name = format!("app-{number}");
        let pod = variety.pod(&name, number);
        let core = format!("/api/v1/namespaces/{}", objects::namespace(number));
        let application = [
            (collection(number), samples::deployment(&pod, REPLICAS)),
            (format!("{core}/secrets"), samples::helm_release(&name)),
            (format!("{core}/services"), samples::service(&pod)),
        ];
        for (path, object) in application {
            bench.connections[0]
                .ensure(&path, objects::bytes(&object))
                .await?;
        }
        let (created, is_last) = ((number + 1) * REPLICAS, number + 1 == deployments);
        let starting = if is_last { 0 } else { STARTING_MAX };
        until("the pods run", async || {
            plane.check().map(|()| nodes.pods() + starting >= created)
        })
        .await?;
        if is_last || created.is_multiple_of(10_000) {
            println!(
                "{created} pods after {} s: {}",
                began.elapsed().as_secs(),
                plane.usage()?
            );
        }
    }
    Ok(nodes)
}

pub async fn roll_app(connection: &Connection, number: usize, revision: u32) -> anyhow::Result<()> {
    roll(
        connection,
        &format!("{}/app-{number}", collection(number)),
        revision,
    )
    .await
}

/// Replaces all pods of a Deployment.
pub async fn roll(connection: &Connection, path: &str, revision: u32) -> anyhow::Result<()> {
    let patch = json!({"spec": {"template": {"metadata": {"labels": {"revision": revision.to_string()}}}}});
    connection.merge(path, &patch).await?;
    until("the rollout is complete", async || {
        let deployment = connection.get(path).await?;
        let status = &deployment["status"];
        Ok(
            status["observedGeneration"] == deployment["metadata"]["generation"]
                && ["replicas", "updatedReplicas", "availableReplicas"]
                    .iter()
                    .all(|count| status[count] == deployment["spec"]["replicas"]),
        )
    })
    .await
}

pub async fn capacity(programs: &Programs, options: &Capacity) -> anyhow::Result<()> {
    let most = nodes::workers_max();
    let workers = options.nodes.unwrap_or(WORKERS.min(most));
    ensure!(
        workers <= most,
        "the hard limit of open files allows {most} workers"
    );
    let deployments = options
        .pods
        .unwrap_or(workers * PODS_PER_WORKER)
        .div_ceil(REPLICAS);
    println!(
        "{workers} workers and {} pods; the limit of open files allows {most} workers",
        deployments * REPLICAS
    );
    let first = match &options.old_api_server {
        Some(program) => programs.with_api_server(program.canonicalize()?),
        None => programs.clone(),
    };
    let mut plane = Plane::start(&first).await?;
    plane.upgrade_api_server(programs)?;
    let rolled = deployments.min(ROLLED);
    let mut nodes = populate(&mut plane, workers, deployments, options.variety).await?;
    report("while filling", nodes.take_incidents());
    // An earlier release may not admit the connections of complete workers.
    if options.old_api_server.is_some() {
        restart(&mut plane, &nodes, 0).await?;
        report("in the first upgrade", nodes.take_incidents());
    }
    let cost = Cost::start(&plane)?;
    nodes.complete().await?;
    println!("first lists read {}", cost.since(&plane)?);
    let cost = Cost::start(&plane)?;
    observe(&mut plane).await?;
    println!("idle workers observed {}", cost.since(&plane)?);
    report("while the workers connect and idle", nodes.take_incidents());
    println!("complete workers: {}", plane.usage()?);

    let mut rounds = Vec::new();
    for round in 1..=options.rounds {
        roll_many(&plane, &nodes, rolled, 2 * round).await?;
        report("in the rollout", nodes.take_incidents());
        let memory_mib = plane.memory_mib()?.iter().sum::<f64>();
        let [ready_s, rolled_s] = restart(&mut plane, &nodes, 2 * round + 1).await?;
        observe(&mut plane).await?;
        report("since the kill", nodes.take_incidents());
        rounds.push([memory_mib, ready_s, rolled_s]);
    }
    let [memory_mib, ready_s, rolled_s] =
        [0, 1, 2].map(|index| median(rounds.iter().map(|round| round[index]).collect()));
    println!("medians: {memory_mib:.0} MiB, ready after {ready_s:.1} s, next rollout after {rolled_s:.1} s");
    println!(
        "{} nodes were marked NotReady, and {} pods run: {}",
        nodes::unready(&plane).await?,
        nodes.pods(),
        plane.usage()?
    );
    Ok(())
}

/// The time and the CPU time at the start of a phase. The latter shows whether the simulated workers are the limit.
struct Cost {
    began: Instant,
    plane_ms: PerProcess,
    own_us: u64,
}

impl Cost {
    fn start(plane: &Plane) -> anyhow::Result<Self> {
        Ok(Self {
            began: Instant::now(),
            plane_ms: plane.cpu_ms()?,
            own_us: cpu_us(std::process::id())?,
        })
    }

    fn since(&self, plane: &Plane) -> anyhow::Result<String> {
        let now = Self::start(plane)?;
        let spent = NAMES.iter().zip(now.plane_ms.iter().zip(&self.plane_ms));
        let spent = Vec::from_iter(
            spent.map(|(name, (after, before))| format!("{name} {:.1}", (after - before) / 1e3)),
        );
        Ok(format!(
            "after {:.1} s; CPU s: {}, workers {:.1}",
            self.began.elapsed().as_secs_f64(),
            spent.join(", "),
            (now.own_us - self.own_us) as f64 / 1e6
        ))
    }
}

pub fn report(when: &str, met: Incidents) {
    println!(
        "{when}: {} refused and {} broken connections, {} lost Leases, {} throttled requests, {} expired watches",
        met.refused_connections,
        met.broken_connections,
        met.lost_leases,
        met.throttled_requests,
        met.expired_watches
    );
}

async fn observe(plane: &mut Plane) -> anyhow::Result<()> {
    let end = Instant::now() + OBSERVATION;
    until("the grace period is over", async || {
        plane.restart_ended().map(|()| Instant::now() > end)
    })
    .await
}

async fn roll_many(plane: &Plane, nodes: &Nodes, rolled: usize, revision: u32) -> anyhow::Result<()> {
    let bench = plane.connect().await?;
    let _informer = Watches::pod_informer(&bench.cluster).await?;
    nodes.take_latencies();
    let cost = Cost::start(plane)?;
    futures::future::try_join_all(
        (0..rolled).map(|number| roll_app(&bench.connections[0], number, revision)),
    )
    .await?;
    let sample = nodes.take_latencies();
    let [p50, p99] = [50, 99].map(|percent| millis(percentile(&sample, percent)));
    println!(
        "rollout of {} pods complete {}\n{}",
        rolled * REPLICAS,
        cost.since(plane)?,
        plane.usage()?
    );
    println!("{} writes of nodes: p50 {p50} ms, p99 {p99} ms", sample.len());
    Ok(())
}

/// A leader gives up if it cannot write its Lease for 10 s.
async fn time_first_write(cluster: &Cluster, killed: Instant) -> anyhow::Result<()> {
    let (path, patch) = nodes::renewal(0);
    let write = async || cluster.connect().await?.merge(&path, &patch).await;
    until("a Lease is written", async || Ok(write().await.is_ok())).await?;
    println!(
        "first Lease written after {:.1} s",
        killed.elapsed().as_secs_f64()
    );
    Ok(())
}

/// Returns the seconds from the kill until the API server is ready, and until the next rollout is complete.
async fn restart(plane: &mut Plane, nodes: &Nodes, revision: u32) -> anyhow::Result<[f64; 2]> {
    let (cost, cluster) = (Cost::start(plane)?, plane.connect().await?.cluster);
    // The restart comes first, so that the old server cannot answer.
    tokio::try_join!(biased; plane.restart_api_server(), time_first_write(&cluster, cost.began))?;
    let ready_s = cost.began.elapsed().as_secs_f64();
    println!("API server ready again {}", cost.since(plane)?);
    // A restarted controller manager judges no node before its caches are filled, which a rollout proves.
    let bench = plane.connect().await?;
    let rollout = async {
        roll_app(&bench.connections[0], 0, revision).await?;
        let rolled_s = cost.began.elapsed().as_secs_f64();
        println!("next rollout complete after {rolled_s:.1} s");
        anyhow::Ok(rolled_s)
    };
    let (mut rollout, mut are_open) = (std::pin::pin!(maybe_done(rollout)), false);
    until("the rollout is complete and all watches are open", async || {
        plane.restart_ended()?;
        if !are_open && nodes.unopened_watches() == 0 {
            are_open = true;
            println!("all watches open again {}", cost.since(plane)?);
        }
        Ok(futures::poll!(rollout.as_mut()).is_ready() && are_open)
    })
    .await?;
    Ok([ready_s, rollout.take_output().expect("the rollout is complete")?])
}

pub async fn churn(programs: &Programs, options: &Churn) -> anyhow::Result<()> {
    let mut plane = Plane::start(programs).await?;
    let count = options.deployments;
    let mut nodes = populate(&mut plane, count * 5, count, options.variety).await?;
    nodes.complete().await?;
    let connection = plane.connect().await?.connections[0].clone();
    for minute in 1..=options.minutes {
        let end = tokio::time::sleep(Duration::from_secs(60));
        for number in 0..options.deployments {
            roll_app(&connection, number, minute).await?;
        }
        end.await;
        plane.check()?;
        let p99 = millis(percentile(&nodes.take_latencies(), 99));
        println!("minute {minute}: {}, p99 {p99} ms", plane.usage()?);
    }
    Ok(())
}
