//! Final checks of every fault test: members agree through the API and on disk, and the history is valid.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use keelson_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_store_disk::sled_engine::SledEngine;
use keelson_store_disk::{Disk, Engine, RealDisk};
use keelson_store_mvcc::Mvcc;
use keelson_store_sim::watching::Truth;
use kube_store::member::open::Layout;
use tonic::transport::ClientTlsConfig;

use crate::cluster::{Cluster, eventually};
use crate::programs;
use crate::record::{Counts, History};
use crate::traffic::{Traffic, connect_with};

/// How long members may take to agree once all faults are over.
const AGREE: Duration = Duration::from_secs(30);

/// How long one member may take to hash what it holds.
const HASH: Duration = Duration::from_secs(15);

/// What came of a run: for tests that alter it and judge again.
pub struct Judged {
    pub counts: Counts,
    pub history: History,
    pub truth: Truth,
}

/// Ends clients and members, all of which must be able to run, and judges everything.
pub fn judge(cluster: &mut Cluster, mut traffic: Traffic) -> anyhow::Result<Judged> {
    traffic.calm()?;
    // A write that timed out may still be in a member's socket, and would be applied after the members have agreed.
    if let Some(network) = &cluster.network {
        eventually(AGREE, || match network.retransmitting()? {
            0 => Ok(()),
            count => bail!("{count} connections are still retransmitting"),
        })?;
    }
    let (urls, tls) = (cluster.client_urls(), cluster.client_tls()?);
    let tls = tls.as_ref();
    for url in &urls {
        let written = eventually(AGREE, || traffic.block_on(write(url, tls)));
        written.with_context(|| format!("{url} takes no write\n{}", cluster.tails()))?;
    }
    traffic.recorder.calm();
    let agreed = eventually(AGREE, || traffic.block_on(agreement(&urls, tls)));
    let (revision, hash) = agreed.with_context(|| cluster.tails())?;
    let mut truth = traffic.truth();
    let history = traffic.finish(revision).with_context(|| cluster.tails())?;
    cluster.stop_all()?;
    let program = programs::kube_store()?;
    for member in &cluster.members {
        programs::run(Command::new(&program).arg("verify").arg(&member.data))?;
        let state = open_state(&member.data)?;
        let on_disk = state.hash_kv(0).map_err(|failure| anyhow::anyhow!("{failure}"))?;
        if state.revision() != revision || on_disk.hash != hash {
            bail!(
                "{} has revision {} with hash {} on disk, answered were {revision} and {hash}",
                member.name,
                state.revision(),
                on_disk.hash
            );
        }
        truth.extend(&state).map_err(anyhow::Error::msg)?;
    }
    let counts = history.check(&truth).map_err(anyhow::Error::msg)?;
    Ok(Judged {
        counts,
        history,
        truth,
    })
}

/// Has one member take a write.
async fn write(url: &str, tls: Option<&ClientTlsConfig>) -> anyhow::Result<()> {
    let put = pb::PutRequest {
        key: "judged".into(),
        ..Default::default()
    };
    KvClient::new(connect_with(url, tls).await?).put(put).await?;
    Ok(())
}

/// Revision and hash all members have; an error while they differ or leases are left.
async fn agreement(urls: &[String], tls: Option<&ClientTlsConfig>) -> anyhow::Result<(i64, u32)> {
    let mut found = Vec::new();
    for url in urls {
        let asked = tokio::time::timeout(HASH, standing(url, tls)).await;
        found.push(asked.context("no answer in time")?.with_context(|| url.clone())?);
    }
    let first = found[0];
    if found.iter().any(|other| *other != first) {
        bail!("members differ: revisions and hashes {found:?}");
    }
    Ok(first)
}

/// Revision and hash of one member that serves.
async fn standing(url: &str, tls: Option<&ClientTlsConfig>) -> anyhow::Result<(i64, u32)> {
    let channel = connect_with(url, tls).await?;
    let range = pb::RangeRequest {
        key: "k".into(),
        count_only: true,
        ..Default::default()
    };
    KvClient::new(channel.clone()).range(range).await?;
    let leases = LeaseClient::new(channel.clone())
        .lease_leases(pb::LeaseLeasesRequest {})
        .await?
        .into_inner();
    if !leases.leases.is_empty() {
        bail!("{} leases are left", leases.leases.len());
    }
    let hashed = MaintenanceClient::new(channel)
        .hash_kv(pb::HashKvRequest { revision: 0 })
        .await?
        .into_inner();
    Ok((hashed.hash_revision, hashed.hash))
}

/// The applied state of a member that has stopped.
pub fn open_state(data: &Path) -> anyhow::Result<Mvcc> {
    let layout = Layout::new(data);
    let newest = RealDisk.list(&layout.state)?.pop().context("no applied state")?;
    let engine: Arc<dyn Engine> = Arc::new(SledEngine::open(&layout.state.join(newest))?);
    Ok(Mvcc::open(engine)?)
}
