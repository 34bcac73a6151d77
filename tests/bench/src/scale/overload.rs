//! Sends more writes than the API server can serve, and measures how soon its latency is normal afterwards.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use http::{Method, StatusCode};
use serde_json::json;
use tokio::task::JoinSet;

use super::PATIENCE;
use super::plane::{Plane, Programs};
use crate::api::connection::{Connection, MERGE, length};
use crate::api::load::{self, millis, percentile};
use crate::api::{Bench, fill, objects};

const PODS: usize = 4_000;
/// Each has its own connection, and so its own queues in the server.
const USERS: usize = 100;
/// Writes from which the server's capacity is measured.
const CAPACITY_WRITES: usize = 8_000;
const TICK: Duration = Duration::from_millis(10);
/// The probe's latency is normal if its median over this time is at most twice that before the load.
const WINDOW: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub struct Options {
    /// The load, as a multiple of what the server can serve
    #[arg(long, default_value_t = 3.0)]
    factor: f64,
    /// Length of the load
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Loads on the same server
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

/// Patches one of the pods, as one of the users.
async fn write(connection: &Connection, user: usize, number: usize) -> anyhow::Result<StatusCode> {
    let path = format!("{}/pod-{}", objects::pods(&objects::namespace(0)), number % PODS);
    let (user, patch) = (
        format!("user-{user}"),
        json!({"metadata": {"annotations": {"time": jiff::Timestamp::now().to_string()}}}),
    );
    let headers = [
        ("content-type", MERGE),
        ("impersonate-user", &user),
        ("impersonate-group", "kubeadm:cluster-admins"),
    ];
    let response = connection
        .send(Method::PATCH, &path, &headers, objects::bytes(&patch))
        .await?;
    let status = response.status();
    length(response.into_body()).await.map(|_| status)
}

/// The sorted latencies of one more user's writes for a [`WINDOW`]. They include the retries of refused writes.
async fn probe(connection: &Connection) -> anyhow::Result<Vec<Duration>> {
    let (end, mut sample) = (Instant::now() + WINDOW, Vec::new());
    while Instant::now() < end {
        let began = Instant::now();
        while !write(connection, USERS, sample.len()).await?.is_success() {
            tokio::time::sleep(TICK).await;
        }
        sample.push(began.elapsed());
        tokio::time::sleep(TICK).await;
    }
    sample.sort_unstable();
    Ok(sample)
}

/// Starts writes at `rate`, however many are still open.
async fn offer(users: &[Connection], rate: f64, duration: Duration) -> JoinSet<anyhow::Result<StatusCode>> {
    let (began, mut writes) = (Instant::now(), JoinSet::new());
    while began.elapsed() < duration {
        for number in writes.len()..(rate * began.elapsed().as_secs_f64()) as usize {
            let connection = users[number % USERS].clone();
            writes.spawn(async move { write(&connection, number % USERS, number).await });
        }
        tokio::time::sleep(TICK).await;
    }
    writes
}

async fn round(bench: &Bench, options: &Options) -> anyhow::Result<()> {
    let served = load::run(bench, 0..CAPACITY_WRITES, USERS, async |connection, number| {
        let status = write(&connection, number % USERS, number).await?;
        ensure!(status.is_success(), "a write got {status}");
        Ok(())
    });
    let capacity = CAPACITY_WRITES as f64 / served.await?.elapsed.as_secs_f64();
    let users = bench.cluster.connect_many(USERS).await?;
    let normal = percentile(&probe(&bench.cluster.connect().await?).await?, 50);
    let writes = offer(
        &users,
        options.factor * capacity,
        Duration::from_secs(options.seconds),
    )
    .await;
    // The server would have closed a connection that was idle during the load.
    let (ended, own) = (Instant::now(), bench.cluster.connect().await?);
    let recovery = loop {
        let window_start = ended.elapsed();
        if percentile(&probe(&own).await?, 50) <= 2 * normal {
            break window_start + WINDOW;
        }
        ensure!(window_start < PATIENCE, "the latency has not returned to normal");
    };
    let mut answers = BTreeMap::<u16, usize>::new();
    for status in writes.join_all().await {
        *answers
            .entry(status.context("a write got no answer")?.as_u16())
            .or_default() += 1;
    }
    println!(
        "capacity {capacity:.0} writes/s; answers by status {answers:?}; latency {} ms, normal again within {:.1} s",
        millis(normal),
        recovery.as_secs_f64()
    );
    Ok(())
}

pub async fn run(programs: &Programs, options: &Options) -> anyhow::Result<()> {
    let plane = Plane::without_controllers(programs).await?;
    let bench = plane.connect_under_rbac().await?;
    fill::make_namespaces(&bench).await?;
    let created = load::run(&bench, 0..PODS, USERS, async |connection, number| {
        let pod = objects::bytes(&objects::pod(&format!("pod-{number}")));
        connection
            .ensure(&objects::pods(&objects::namespace(0)), pod)
            .await
    });
    created.await?;
    for _ in 0..options.rounds {
        round(&plane.connect().await?, options).await?;
        println!("{}", plane.usage()?);
    }
    Ok(())
}
