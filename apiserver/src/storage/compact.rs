//! Compaction, coordinated between API servers through upstream's `compact_rev_key`.
//!
//! The key's version is a logical clock. A server that finds it unchanged after an interval advances it and compacts to the
//! revision it saw before. History therefore lasts one to two intervals with any number of servers.
//!
//! A store at its quota refuses the write to that key. History is then given up at once, without coordination.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use keelson_base::Shutdown;
use keelson_proto::etcd::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use pb::response_op::Response;

use super::{Etcd, StoreError};

const KEY_NAME: &str = "compact_rev_key";
const KEY: Bytes = Bytes::from_static(KEY_NAME.as_bytes());

/// Time between compactions while the store is full. Watches have this long to read a change before it is discarded.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);

/// Compacts every interval, and whenever the store is full, until shutdown.
pub async fn run(store: Etcd, interval: Duration, shutdown: Shutdown) {
    tokio::select! {
        () = shutdown.wait() => {}
        () = compact_periodically(&store, interval) => {}
        () = reclaim_when_full(&store) => {}
    }
}

async fn reclaim_when_full(store: &Etcd) {
    loop {
        store.out_of_space().await;
        tracing::warn!(
            "the store is out of space: compacting its history until it accepts writes; delete objects to make room"
        );
        let mut compacted = 0;
        while let Err(error) = reclaim(store, &mut compacted).await {
            tracing::debug!(%error, "the store accepts no writes yet");
            if !error.is_out_of_space() {
                tokio::time::sleep(RECLAIM_INTERVAL).await;
            }
        }
        tracing::info!(revision = compacted, "the store accepts writes again");
        // Forgets the refusals from the meantime.
        store.out_of_space().now_or_never();
    }
}

/// Discards all history, then records that in the key, which also tests whether writes succeed.
async fn reclaim(store: &Etcd, compacted: &mut i64) -> Result<(), StoreError> {
    let revision = store.revision().await?;
    tokio::time::sleep(RECLAIM_INTERVAL).await;
    if revision > *compacted {
        match store.compact(revision).await {
            Ok(()) | Err(StoreError::Compacted) => *compacted = revision,
            Err(error) => return Err(error),
        }
    }
    store
        .put(KEY_NAME, revision.to_string().into(), 0)
        .await
        .map(drop)
}

async fn compact_periodically(store: &Etcd, interval: Duration) {
    let (mut clock, mut revision) = (0, 0);
    loop {
        tokio::time::sleep(interval).await;
        match step(store, clock, revision).await {
            Ok(next) => (clock, revision) = next,
            Err(error) => tracing::warn!(%error, "compaction failed; retrying at the next interval"),
        }
    }
}

/// The revision last compacted to, as the key tells (0: none), and the store's revision now.
///
/// # Errors
/// The store request failed.
pub async fn last(store: &Etcd) -> Result<(i64, i64), StoreError> {
    let request = pb::RangeRequest {
        key: KEY,
        ..Default::default()
    };
    let answer = store.range(request).await?;
    let stored = answer
        .kvs
        .first()
        .and_then(|kv| std::str::from_utf8(&kv.value).ok());
    let compacted = stored.and_then(|text| text.parse().ok()).unwrap_or(0);
    Ok((compacted, answer.header.map_or(0, |header| header.revision)))
}

/// One interval: the clock and revision to compact to next time.
async fn step(store: &Etcd, clock: i64, revision: i64) -> Result<(i64, i64), StoreError> {
    let request = pb::TxnRequest {
        compare: vec![pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Version.into(),
            key: KEY,
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::Version(clock)),
        }],
        success: vec![pb::RequestOp {
            request: Some(Request::RequestPut(pb::PutRequest {
                key: KEY,
                value: Bytes::from(revision.to_string()),
                ..Default::default()
            })),
        }],
        failure: vec![pb::RequestOp {
            request: Some(Request::RequestRange(pb::RangeRequest {
                key: KEY,
                ..Default::default()
            })),
        }],
    };
    let answer = store.txn(request).await?;
    let now = answer.header.map_or(0, |header| header.revision);
    if !answer.succeeded {
        let found = match answer.responses.into_iter().next().and_then(|one| one.response) {
            Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => return Err(StoreError::Malformed),
        };
        return Ok((found.map_or(0, |kv| kv.version), now));
    }
    if revision > 0 {
        match store.compact(revision).await {
            Ok(()) | Err(StoreError::Compacted) => {
                tracing::debug!(revision, "compacted the store");
            }
            Err(error) => return Err(error),
        }
    }
    Ok((clock + 1, now))
}
