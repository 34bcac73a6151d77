//! The latency of `/livez` beside other work.
//!
//! The prober has its own thread and connection, so it never waits for the benchmark's other clients. It sends on
//! schedule without waiting for earlier answers, so a stall counts for as many probes as fall into it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::api::connection::{Cluster, length};
use crate::api::load::percentile;
use crate::scale::plane::Plane;

const INTERVAL: Duration = Duration::from_millis(20);

/// Returns the 99th percentile in milliseconds while `work` runs.
pub async fn p99_ms(plane: &Plane, work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<f64> {
    let kubeconfig = plane.kubeconfig();
    let (stop, stopped) = oneshot::channel::<()>();
    let prober = tokio::task::spawn_blocking(move || -> anyhow::Result<Vec<Duration>> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(probe(&kubeconfig, stopped))
    });
    work.await?;
    drop(stop);
    let sample = prober.await?.context("probe /livez")?;
    Ok(percentile(&sample, 99).as_secs_f64() * 1_000.0)
}

/// Returns the sorted latencies.
async fn probe(kubeconfig: &Path, mut stopped: oneshot::Receiver<()>) -> anyhow::Result<Vec<Duration>> {
    let cluster = Cluster::load(kubeconfig).await?;
    let connection = cluster.connect().await?;
    let (mut ticks, mut probes) = (tokio::time::interval(INTERVAL), JoinSet::new());
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = &mut stopped => break,
        }
        let connection = connection.clone();
        probes.spawn(async move {
            let began = Instant::now();
            // An overloaded server may fail its own checks. That answer takes its time like any other.
            let response = connection
                .send(http::Method::GET, "/livez", &[], bytes::Bytes::new())
                .await?;
            length(response.into_body()).await?;
            anyhow::Ok(began.elapsed())
        });
    }
    let mut sample = Vec::new();
    while let Some(latency) = probes.join_next().await {
        sample.push(latency??);
    }
    sample.sort_unstable();
    Ok(sample)
}
