//! A flood by one user, and the latency of heartbeats. Run them as two processes, so that the flood's client does
//! not delay the measurement. Both impersonate, so the kubeconfig must be an administrator's.

use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use futures::future::try_join_all;
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::json;

use super::connection::{Connection, JSON, length};
use super::load::{millis, percentile};
use super::{Bench, objects};

/// The flooding user's group: administrators who are not exempt from fairness.
const GROUP: &str = "kubeadm:cluster-admins";
const MERGE_PATCH: (&str, &str) = ("content-type", "application/merge-patch+json");
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(20);
/// A leader steps down if a renewal takes longer.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);

#[derive(Args, Clone, Debug)]
pub struct Options {
    /// How long to run
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Concurrent requests of the flood; half list all pods and half write
    #[arg(long, default_value_t = 200)]
    clients: usize,
}

async fn grant(bench: &Bench) -> anyhow::Result<()> {
    let binding = json!({
        "metadata": {"name": GROUP}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "Group", "name": GROUP}],
    });
    bench.connections[0]
        .ensure(
            "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
            objects::bytes(&binding),
        )
        .await
}

pub async fn flood(bench: &Bench, options: &Options) -> anyhow::Result<()> {
    grant(bench).await?;
    let end = Instant::now() + Duration::from_secs(options.seconds);
    let clients = bench.connections.iter().cycle().zip(0..options.clients);
    let counts = try_join_all(clients.map(|(connection, number)| flood_one(connection, number, end))).await?;
    let [served, rejected] = [0, 1].map(|which| counts.iter().map(|count| count[which]).sum::<usize>());
    println!("flood: {served} requests served, {rejected} rejected with 429");
    Ok(())
}

/// Returns the numbers of served and rejected requests.
async fn flood_one(connection: &Connection, number: usize, end: Instant) -> anyhow::Result<[usize; 2]> {
    let (collection, name) = (objects::config_maps("default"), format!("flood-{number}"));
    connection
        .ensure(&collection, objects::bytes(&objects::config_map(&name)))
        .await?;
    let headers = [
        MERGE_PATCH,
        ("impersonate-user", "flooder"),
        ("impersonate-group", GROUP),
    ];
    let mut counts = [0_usize; 2];
    while Instant::now() < end {
        let response = if number.is_multiple_of(2) {
            connection
                .send(Method::GET, "/api/v1/pods", &headers, Bytes::new())
                .await?
        } else {
            let patch = objects::bytes(&json!({"data": {"turn": counts[0].to_string()}}));
            connection
                .send(Method::PATCH, &format!("{collection}/{name}"), &headers, patch)
                .await?
        };
        let is_rejected = response.status() == StatusCode::TOO_MANY_REQUESTS;
        anyhow::ensure!(
            is_rejected || response.status().is_success(),
            "the flood got {}",
            response.status()
        );
        length(response.into_body()).await?;
        counts[usize::from(is_rejected)] += 1;
    }
    Ok(counts)
}

pub async fn heartbeats(bench: &Bench, options: &Options) -> anyhow::Result<()> {
    let end = Instant::now() + Duration::from_secs(options.seconds);
    grant(bench).await?;
    let leases = [
        (
            "node heartbeat",
            "system:node:bench",
            "system:nodes",
            "kube-node-lease",
            "bench",
        ),
        (
            "leader lease",
            "system:serviceaccount:kube-system:bench",
            GROUP,
            "kube-system",
            "bench",
        ),
    ];
    let measured = leases.map(async |(what, user, group, namespace, name)| {
        let headers = [
            ("content-type", JSON),
            ("impersonate-user", user),
            ("impersonate-group", group),
        ];
        let collection = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
        let sample = renew(&bench.cluster.connect().await?, &collection, name, &headers, end).await?;
        let [p50, p99, max] = [50, 99, 100].map(|percent| millis(percentile(&sample, percent)));
        let late = sample.iter().filter(|latency| **latency > RENEW_DEADLINE).count();
        println!(
            "{what}: {} renewals, p50 {p50} ms, p99 {p99} ms, max {max} ms, {late} past the renew deadline",
            sample.len()
        );
        anyhow::Ok(())
    });
    try_join_all(measured).await.map(drop)
}

/// The sorted latencies of updating a Lease, retries after 429 included.
async fn renew(
    connection: &Connection,
    collection: &str,
    name: &str,
    headers: &[(&str, &str)],
    end: Instant,
) -> anyhow::Result<Vec<Duration>> {
    let path = format!("{collection}/{name}");
    connection
        .ensure(collection, objects::bytes(&json!({"metadata": {"name": name}})))
        .await?;
    let mut stored = connection.open(&path, JSON).await?.collect().await?.to_bytes();
    let mut sample = Vec::new();
    while Instant::now() < end {
        let mut lease: serde_json::Value = serde_json::from_slice(&stored)?;
        lease["spec"]["holderIdentity"] = sample.len().to_string().into();
        let start = Instant::now();
        let response = loop {
            let response = connection
                .send(Method::PUT, &path, headers, objects::bytes(&lease))
                .await?;
            if response.status() != StatusCode::TOO_MANY_REQUESTS {
                break response;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        anyhow::ensure!(
            response.status().is_success(),
            "PUT {path}: {}",
            response.status()
        );
        stored = response.into_body().collect().await?.to_bytes();
        sample.push(start.elapsed());
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
    sample.sort();
    Ok(sample)
}
