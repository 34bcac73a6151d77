//! Limits reached by clients that do not read their responses.

use anyhow::{Context, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use kube_store::limits::{SNAPSHOT_STREAMS_MAX, WATCH_RESPONSES_MAX};
use tonic::transport::Endpoint;

use super::{ANSWER, create, put, watch, world};

#[test]
fn limits_queued_watch_responses() -> anyhow::Result<()> {
    /// So little that the member soon waits for the client to read.
    const WINDOW_BYTES: u32 = 1 << 10;
    const ASKED: usize = 8 * WATCH_RESPONSES_MAX;
    const READ: usize = 2 * WATCH_RESPONSES_MAX;
    let world = world(1)?;
    let url = world.url();
    let progress = |response: Option<pb::WatchResponse>| {
        let response = response.context("the stream ended")?;
        ensure!(response.watch_id == -1 && !response.created, "{response:?}");
        anyhow::Ok(())
    };
    let (requests, mut responses) = world.runtime.block_on(async {
        let endpoint = Endpoint::from_shared(url)?.initial_stream_window_size(WINDOW_BYTES);
        let (requests, mut responses) = watch(&endpoint.connect().await?).await?;
        // Without a watcher there is no progress to tell.
        requests.send(create("first")).await?;
        let first = tokio::time::timeout(ANSWER, responses.message()).await??;
        ensure!(first.is_some_and(|first| first.created));
        for _ in 0..ASKED {
            let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
            let request_union = Some(request);
            requests.send(pb::WatchRequest { request_union }).await?;
        }
        requests.send(create("last")).await?;
        for _ in 0..READ {
            progress(tokio::time::timeout(ANSWER, responses.message()).await??)?;
        }
        anyhow::Ok((requests, responses))
    })?;
    ensure!(world.held("watch_responses")? >= 1.0);
    let watchers = world.metric("etcd_debugging_mvcc_watcher_total ")?;
    ensure!(watchers == 1.0, "all it asked was taken");
    world.runtime.block_on(async {
        for _ in READ..ASKED {
            progress(tokio::time::timeout(ANSWER, responses.message()).await??)?;
        }
        let last = tokio::time::timeout(ANSWER, responses.message()).await??;
        ensure!(last.is_some_and(|last| last.created));
        drop(requests);
        Ok(())
    })
}

#[test]
fn limits_concurrent_snapshots() -> anyhow::Result<()> {
    /// More than is on its way to a client that does not read.
    const VALUES: usize = 12;
    let world = world(1)?;
    let url = world.url();
    world.runtime.block_on(async {
        for number in 0..VALUES {
            put(&url, &format!("{number}"), 1 << 20).await?;
        }
        let endpoint = Endpoint::from_shared(url)?.initial_stream_window_size(64 << 10);
        let client = MaintenanceClient::new(endpoint.connect().await?);
        let save = || {
            let mut client = client.clone();
            async move { client.snapshot(pb::SnapshotRequest {}).await }
        };
        let mut open = Vec::new();
        for _ in 0..SNAPSHOT_STREAMS_MAX {
            open.push(save().await?);
        }
        let refused = save().await.err().context("served beyond the limit")?;
        ensure!(
            refused.message() == "etcdserver: too many requests",
            "{refused:?}"
        );
        open.pop();
        tokio::time::timeout(ANSWER, async { while save().await.is_err() {} }).await?;
        anyhow::Ok(())
    })?;
    ensure!(world.refused("snapshot_streams")? >= 1.0);
    Ok(())
}
