//! Long runs on one control plane whose pods belong to Deployments.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;

use super::nodes::{self, Nodes};
use super::plane::{Plane, Programs};
use super::watches::Watches;
use super::{samples, until};
use crate::api::connection::Connection;
use crate::api::load::{millis, percentile};
use crate::api::{fill, objects};

const REPLICAS: usize = 100;
/// Pods that may be on their way while the cluster is filled.
const STARTING_MAX: usize = 500;
/// Deployments in the measured rollout.
const ROLLED: usize = 20;
/// Longer than the node monitor's grace period.
const OBSERVATION: Duration = Duration::from_secs(70);

#[derive(Args, Debug)]
pub struct Capacity {
    /// Simulated nodes
    #[arg(long, default_value_t = 5_000)]
    nodes: usize,
    /// Running pods, rounded up to hundreds
    #[arg(long, default_value_t = 150_000)]
    pods: usize,
    /// Rollouts and restarts on the filled cluster
    #[arg(long, default_value_t = 3)]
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

async fn populate(
    plane: &mut Plane,
    nodes: usize,
    deployments: usize,
    variety: objects::Variety,
) -> anyhow::Result<(Nodes, Connection)> {
    let bench = plane.connect().await?;
    fill::make_namespaces(&bench).await?;
    let nodes = Nodes::start(plane, nodes).await?;
    let began = Instant::now();
    for number in 0..deployments {
        let name = format!("app-{number}");
        let pod = variety.pod(&name, number);
        let core = format!("/api/v1/namespaces/{}", objects::namespace(number));
        for (path, object) in [
            (collection(number), samples::deployment(&pod, REPLICAS)),
            (format!("{core}/services"), samples::service(&pod)),
            (format!("{core}/secrets"), samples::helm_release(&name)),
        ] {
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
    Ok((nodes, bench.connections[0].clone()))
}

async fn roll_app(connection: &Connection, number: usize, revision: u32) -> anyhow::Result<()> {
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
    let first = match &options.old_api_server {
        Some(program) => programs.with_api_server(program.canonicalize()?),
        None => programs.clone(),
    };
    let mut plane = Plane::start(&first).await?;
    plane.upgrade_api_server(programs)?;
    let deployments = options.pods.div_ceil(REPLICAS);
    let (nodes, _) = populate(&mut plane, options.nodes, deployments, options.variety).await?;
    for round in 0..options.rounds {
        roll_and_restart(&mut plane, &nodes, deployments.min(ROLLED), round).await?;
    }
    let end = Instant::now() + OBSERVATION;
    until("the grace period is over", async || {
        plane.restart_ended().map(|()| Instant::now() > end)
    })
    .await?;
    println!(
        "{} nodes were marked NotReady: {}",
        nodes::unready(&plane).await?,
        plane.usage()?
    );
    Ok(())
}

async fn roll_and_restart(plane: &mut Plane, nodes: &Nodes, rolled: usize, round: u32) -> anyhow::Result<()> {
    let bench = plane.connect().await?;
    let _informer = Watches::pod_informer(&bench.cluster).await?;
    nodes.take_latencies();
    let began = Instant::now();
    futures::future::try_join_all(
        (0..rolled).map(|number| roll_app(&bench.connections[0], number, 2 * round)),
    )
    .await?;
    let sample = nodes.take_latencies();
    let [p50, p99] = [50, 99].map(|percent| millis(percentile(&sample, percent)));
    println!(
        "rollout of {} pods in {} s: {}",
        rolled * REPLICAS,
        began.elapsed().as_secs(),
        plane.usage()?
    );
    println!("{} writes of nodes: p50 {p50} ms, p99 {p99} ms", sample.len());

    let began = Instant::now();
    plane.restart_api_server().await?;
    println!("API server ready again after {} s", began.elapsed().as_secs());
    // A restarted controller manager judges no node before its caches are filled, which a rollout proves.
    let bench = plane.connect().await?;
    tokio::select! {
        rolled = roll_app(&bench.connections[0], 0, 2 * round + 1) => rolled?,
        failed = until("the rollout is complete", async || plane.restart_ended().map(|()| false)) => failed?,
    }
    println!("next rollout complete after {} s", began.elapsed().as_secs());
    Ok(())
}

pub async fn churn(programs: &Programs, options: &Churn) -> anyhow::Result<()> {
    let mut plane = Plane::start(programs).await?;
    let (nodes, connection) = populate(
        &mut plane,
        options.deployments * 5,
        options.deployments,
        options.variety,
    )
    .await?;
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
