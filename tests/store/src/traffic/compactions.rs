//! The compacting client. The final checks need the whole history, so it first saves the affected revisions from a
//! snapshot.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_store_disk::bbolt::Reader;
use keelson_store_disk::memory_engine::MemoryEngine;
use keelson_store_disk::{RealDisk, snapshot};
use keelson_store_mvcc::image::Source;
use keelson_store_mvcc::{ApiError, Mvcc, backend};
use keelson_store_sim::chance::Chance;
use tonic::transport::Channel;

use super::{Link, Shared, TIMEOUT, is_of_a_fault};

/// Pause between compactions.
const PACE: Duration = Duration::from_millis(700);

pub(super) async fn run(shared: Shared, chance: Chance) {
    let mut link = Link::new(shared.clone(), chance);
    while let Some(channel) = link.channel().await {
        let compacted = tokio::time::timeout(2 * TIMEOUT, compact(&shared, channel)).await;
        if let Ok(Err(wrong)) = compacted {
            shared.recorder.unexpected(format!("{wrong:#}"));
        }
        // Another member's snapshot is as good.
        link.leave();
        tokio::time::sleep(PACE).await;
    }
}

/// Compacts what has been read, and no more than the watcher of leases has seen: when those ended is wanted, too.
async fn compact(shared: &Shared, channel: Channel) -> anyhow::Result<()> {
    let Some(saved) = save(channel.clone()).await else {
        return Ok(());
    };
    let state = tokio::task::spawn_blocking(move || load(&saved)).await??;
    let revision = {
        let mut truth = shared.truth.lock();
        truth.extend(&state).map_err(anyhow::Error::msg)?;
        truth.revision.min(shared.seen.load(Ordering::Relaxed))
    };
    let request = pb::CompactionRequest {
        revision,
        physical: false,
    };
    match KvClient::new(channel).compact(request).await {
        // Nothing has been written since, or an earlier request was carried out after all.
        Err(status) if status.message() == ApiError::Compacted.text() => Ok(()),
        Err(status) if !is_of_a_fault(&status) => Err(status).context("a compaction"),
        Err(_) => Ok(()),
        Ok(_) => {
            shared.recorder.compactions.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }
    }
}

/// A member's snapshot; `None` if it breaks off.
async fn save(channel: Channel) -> Option<Vec<u8>> {
    let asked = MaintenanceClient::new(channel)
        .snapshot(pb::SnapshotRequest {})
        .await;
    let mut pieces = asked.ok()?.into_inner();
    let mut saved = Vec::new();
    while let Some(piece) = pieces.message().await.ok()? {
        saved.extend_from_slice(&piece.blob);
    }
    Some(saved)
}

fn load(saved: &[u8]) -> anyhow::Result<Mvcc> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("saved.db");
    std::fs::write(&path, saved)?;
    ensure!(
        snapshot::check(&RealDisk, &path).context("a snapshot of a client")?,
        "a snapshot without a hash"
    );
    let reader = Reader::open(&RealDisk, &path)?;
    let source = Source {
        reader: &reader,
        fresh: true,
    };
    let engine = Arc::new(MemoryEngine::default());
    backend::fill(engine.as_ref(), &source)?;
    Ok(Mvcc::open(engine)?)
}
