//! The latency of a steady load before and during one of kube-store's own snapshots. etcd writes no such files.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tokio::task::JoinSet;

use super::Options;
use super::cluster::{Cluster, Server};
use super::load::{self, Client, Work};
use super::table::{Bar, Table};
use crate::api::load::percentile;

/// About one stored pod, but random, so that the snapshot is as large as the data.
const VALUE_BYTES: usize = 10 << 10;
/// Each client has its own value. With this many, no value repeats within a compressed block.
const CLIENTS: usize = 1_000;
/// One request of each kind is sent per period.
const PERIOD: Duration = Duration::from_millis(1);
const REQUESTS: [(&str, Work); 2] = [
    ("put", Work::Put { bytes: VALUE_BYTES }),
    ("read", Work::Get { serializable: false }),
];
/// The measured snapshot is the first of at least this size.
const SNAPSHOT_BYTES_MIN: u64 = 190 << 20;
/// Counted as part of a snapshot, because the files that it replaces are removed then.
const AFTERWARDS: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(120);

struct Sample {
    request: &'static str,
    sent: Instant,
    latency: Duration,
}

pub async fn run(options: &Options, work: &Path, table: &mut Table) -> anyhow::Result<()> {
    let mut add = |name: &str, unit, figure| table.add(Server::KubeStore, name, unit, Bar::None, figure);
    for _ in 0..options.rounds {
        let cluster = options.start(Server::KubeStore, work, 1).await?;
        cluster.compress()?;
        load::fill(&cluster, 16).await?;
        let clients = load::clients(&cluster, CLIENTS, 4, VALUE_BYTES).await?;
        let mut requests = JoinSet::new();
        let (during, bytes) = tokio::select! {
            found = tokio::time::timeout(TIMEOUT, large_snapshot(&cluster)) => found.context("no snapshot")??,
            () = offer(&clients, &mut requests) => unreachable!("the load has no end"),
        };
        let samples: Vec<Sample> = requests
            .join_all()
            .await
            .into_iter()
            .collect::<anyhow::Result<_>>()?;
        let length = during.end - during.start;
        add("snapshot, size", "MiB", (bytes >> 20) as f64);
        add(
            "snapshot, time to write",
            "s",
            (length - AFTERWARDS).as_secs_f64(),
        );
        let before = during.start - AFTERWARDS - length..during.start - AFTERWARDS;
        for (request, _) in REQUESTS {
            for (when, window) in [("before", &before), ("during", &during)] {
                let chosen = samples
                    .iter()
                    .filter(|it| it.request == request && window.contains(&it.sent));
                let mut latencies: Vec<_> = chosen.map(|it| it.latency).collect();
                ensure!(!latencies.is_empty(), "no {request} was sent {when} the snapshot");
                latencies.sort_unstable();
                for percent in [50, 99] {
                    let ms = percentile(&latencies, percent).as_secs_f64() * 1e3;
                    add(&format!("{request} {when} a snapshot, p{percent}"), "ms", ms);
                }
            }
        }
    }
    Ok(())
}

/// Sends requests at a fixed rate, whether or not earlier ones were answered.
async fn offer(clients: &[Client], requests: &mut JoinSet<anyhow::Result<Sample>>) {
    let mut ticks = tokio::time::interval(PERIOD);
    for client in clients.iter().cycle() {
        ticks.tick().await;
        for (request, work) in REQUESTS {
            let (mut client, sent) = (client.clone(), Instant::now());
            requests.spawn(async move {
                client.once(work).await?;
                let latency = sent.elapsed();
                Ok(Sample {
                    request,
                    sent,
                    latency,
                })
            });
        }
    }
}

/// Waits for the measured snapshot, and returns its time and size.
async fn large_snapshot(cluster: &Cluster) -> anyhow::Result<(Range<Instant>, u64)> {
    loop {
        let began = Instant::now();
        tokio::time::sleep(POLL).await;
        let mut files = std::fs::read_dir(cluster.snapshot_dir())?
            .flatten()
            .map(|entry| entry.path());
        let Some(unfinished) = files.find(|path| path.extension().is_some_and(|it| it == "tmp")) else {
            continue;
        };
        while unfinished.exists() {
            tokio::time::sleep(POLL).await;
        }
        let bytes = unfinished.with_extension("").metadata()?.len();
        if bytes >= SNAPSHOT_BYTES_MIN {
            tokio::time::sleep(AFTERWARDS).await;
            return Ok((began..Instant::now(), bytes));
        }
    }
}
