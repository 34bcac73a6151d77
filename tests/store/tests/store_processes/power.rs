//! Power loss during writes: every acknowledged write survives.
//!
//! A single member runs on a file system that is shut down abruptly, which leaves log, snapshots and storage engine as
//! a power loss would. Needs root, for a loop mount.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_store_sim::chance::Chance;
use keelson_store_tests::cluster::{Cluster, Plan, eventually};
use keelson_store_tests::disk::SmallDisk;
use keelson_store_tests::programs;
use keelson_store_tests::traffic::connect;
use tokio::runtime::Runtime;

/// How long a member may take to serve, and clients to get their answers.
const TIMEOUT: Duration = Duration::from_secs(60);
const CUTS: usize = 5;
const CLIENTS: usize = 8;
/// Pairs read at once: with the longest values less than a client takes.
const PAGE: i64 = 12;

/// Enough for the log to have several segments, and zeros as whole sectors of it.
fn value(key: &str, number: u64) -> Bytes {
    let length = if number.is_multiple_of(4) {
        250_000
    } else {
        number % 50 * 40
    };
    let mut value = key.as_bytes().repeat(1 + length as usize / 2 / key.len());
    value.resize(value.len() + length as usize / 2, 0);
    value.into()
}

fn key(client: &str, number: u64) -> String {
    format!("{client}-{number:06}")
}

/// Writes until nobody answers, and counts the keys that were acknowledged.
async fn write(url: String, client: String, acknowledged: Arc<AtomicU64>) -> anyhow::Result<()> {
    let mut kv = KvClient::new(connect(&url).await?);
    let mut number = 0;
    loop {
        let key = key(&client, number);
        let put = pb::PutRequest {
            value: value(&key, number),
            key: key.into(),
            ..Default::default()
        };
        if kv.put(put).await.is_err() {
            return Ok(());
        }
        number += 1;
        acknowledged.store(number, Ordering::Relaxed);
    }
}

async fn read(url: &str) -> anyhow::Result<BTreeMap<Bytes, Bytes>> {
    let mut kv = KvClient::new(connect(url).await?);
    let mut found = BTreeMap::new();
    let mut from = vec![0];
    loop {
        let range = pb::RangeRequest {
            key: from.clone().into(),
            range_end: vec![0].into(),
            limit: PAGE,
            ..Default::default()
        };
        let answer = kv.range(range).await?.into_inner();
        if let Some(last) = answer.kvs.last() {
            from = [&last.key[..], &[0]].concat();
        }
        found.extend(answer.kvs.into_iter().map(|kv| (kv.key, kv.value)));
        if !answer.more {
            return Ok(found);
        }
    }
}

/// Every acknowledged key of each client has its value.
fn check(found: &BTreeMap<Bytes, Bytes>, acknowledged: &[(String, u64)]) -> anyhow::Result<()> {
    for (client, count) in acknowledged {
        for number in 0..*count {
            let key = key(client, number);
            let value = found.get(key.as_bytes());
            ensure!(
                value == Some(&self::value(&key, number)),
                "{key} of {count} is lost or wrong"
            );
        }
    }
    Ok(())
}

#[test]
fn acknowledged_writes_survive_power_loss() -> anyhow::Result<()> {
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let disk = SmallDisk::mount(dir.path(), 1_024)?;
    let mut cluster = Cluster::new(Plan {
        program: programs::kube_store()?,
        members: 1,
        dir: dir.path(),
        network: None,
        tls: None,
        flags: vec!["--snapshot-count=100".to_owned()],
    })?;
    cluster.members[0].data = disk.path().join("m0");
    let url = cluster.members[0].client_url.clone();
    let mut chance = Chance::new(1);
    let mut acknowledged = Vec::new();
    for cut in 0..=CUTS {
        cluster.start(0)?;
        let found = eventually(TIMEOUT, || runtime.block_on(read(&url))).with_context(|| cluster.tails())?;
        check(&found, &acknowledged).with_context(|| cluster.tails())?;
        if cut == CUTS {
            break;
        }
        let clients: Vec<_> = (0..CLIENTS)
            .map(|client| (format!("{cut}-{client}"), Arc::new(AtomicU64::new(0))))
            .collect();
        let writers: Vec<_> = clients
            .iter()
            .map(|(client, count)| runtime.spawn(write(url.clone(), client.clone(), count.clone())))
            .collect();
        let enough = chance.between(150, 500);
        // Among the writes, so that the files of every later cut have both forms.
        let setting = if cut % 3 == 2 { "off" } else { "on" };
        if cut > 0 {
            crate::compression::compression(&url, &[setting])?;
        }
        let counts = || clients.iter().map(|(_, count)| count.load(Ordering::Relaxed));
        eventually(TIMEOUT, || {
            let answers: u64 = counts().sum();
            ensure!(answers >= enough, "only {answers} answers");
            Ok(())
        })
        .with_context(|| cluster.tails())?;
        // Later answers do not count: a machine without power gives none, here the process goes on for a moment.
        let counts: Vec<u64> = counts().collect();
        disk.cut_power()?;
        cluster.kill(0)?;
        for writer in writers {
            runtime.block_on(writer)??;
        }
        acknowledged.extend(clients.into_iter().map(|(client, _)| client).zip(counts));
        disk.restore_power()?;
        programs::run(
            Command::new(programs::kube_store()?)
                .arg("verify")
                .arg(&cluster.members[0].data),
        )?;
    }
    let snapshots = std::fs::read_dir(cluster.members[0].data.join("member/snap"))?;
    ensure!(snapshots.count() > 0, "too little was written for a snapshot");
    cluster.stop_all()
}
