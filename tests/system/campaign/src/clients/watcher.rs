//! Watches the registers. Every connection goes to the next API server and resumes where the last one ended.

use std::sync::Arc;
use std::time::Duration;

use futures::{AsyncBufReadExt, TryStreamExt};
use serde_json::Value;
use tokio::time::timeout;

use super::registers;
use crate::api::{self, Api, Port};
use crate::history::{Event, History, Outcome, Watch};
use crate::node::Node;

const CONNECTION_S: u64 = 10;
const PAUSE: Duration = Duration::from_millis(300);

pub(super) async fn run(api: Arc<Api>, watcher: usize) {
    let mut current = None;
    for turn in watcher..usize::MAX {
        let server = Node::control(turn);
        if current.is_none() {
            current = registers::list(&api, server).await.map(|start| {
                let watches = &mut api.cluster.history.lock().watches;
                watches.push(Watch {
                    watcher,
                    start,
                    reached: start,
                    events: Vec::new(),
                });
                watches.len() - 1
            });
        }
        if let Some(index) = current {
            let followed = timeout(
                Duration::from_secs(CONNECTION_S) + api::TIMEOUT,
                follow(&api, server, index),
            )
            .await;
            if matches!(followed, Ok(Ok(End::Expired))) {
                current = None;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

enum End {
    Closed,
    /// The server no longer has the revision, so the watcher must list again.
    Expired,
}

async fn follow(api: &Api, server: Node, index: usize) -> anyhow::Result<End> {
    let cluster = &api.cluster;
    let from = cluster.history.lock().watches[index].reached;
    let query =
        format!("watch=true&allowWatchBookmarks=true&timeoutSeconds={CONNECTION_S}&resourceVersion={from}");
    let request = http::Request::get(format!("{}&{query}", registers::list_path())).body(Vec::new())?;
    let client = api.client(cluster.address(server), Port::Api)?;
    let stream = match timeout(api::TIMEOUT, client.request_stream(request)).await? {
        Err(kube::Error::Api(status)) if status.code == 410 => return Ok(End::Expired),
        stream => stream?,
    };
    let mut lines = std::pin::pin!(stream.lines());
    while let Some(line) = lines.try_next().await? {
        let event: Value = serde_json::from_str(&line)?;
        let (register, version) = registers::parse(&event["object"]);
        let watch = &mut cluster.history.lock().watches[index];
        match event["type"].as_str() {
            Some("ERROR") if event["object"]["code"] == 410 => return Ok(End::Expired),
            Some("ERROR") => break,
            Some("BOOKMARK") => {}
            _ => watch.events.push(Event {
                server,
                at: cluster.now(),
                register,
                version,
            }),
        }
        watch.reached = watch.reached.max(version.revision);
    }
    Ok(End::Closed)
}

/// The highest revision in any response.
pub fn newest_revision(history: &History) -> u64 {
    let revisions = history
        .requests
        .iter()
        .filter_map(|request| match request.outcome {
            Outcome::Ok(version) => Some(version.revision),
            _ => None,
        });
    revisions.max().unwrap_or(0)
}

pub fn all_have_reached(history: &History, revision: u64) -> bool {
    let has_reached = |watcher| {
        history
            .watches
            .iter()
            .any(|watch| watch.watcher == watcher && watch.reached >= revision)
    };
    (0..Node::CONTROL.len()).all(has_reached)
}
