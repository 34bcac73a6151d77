//! Leaves an event on this node's Node for each repair of the host's settings and rules.

use std::sync::LazyLock;

use k8s_openapi::api::core::v1::Node;
use keelson_client::{EventType, Informer, Recorder};
use tokio::sync::broadcast;

/// While the API server is away, only the newest repairs are kept. The log has all.
const QUEUED_MAX: usize = 32;

static REPAIRS: LazyLock<broadcast::Sender<(&'static str, String)>> =
    LazyLock::new(|| broadcast::channel(QUEUED_MAX).0);

pub fn note(reason: &'static str, message: &str) {
    // Nobody listens during a cleanup.
    _ = REPAIRS.send((reason, message.to_owned()));
}

/// Never returns.
pub async fn report(recorder: Recorder, nodes: &Informer<Node>, name: &str) -> anyhow::Result<()> {
    let mut repairs = REPAIRS.subscribe();
    nodes.synced().await;
    loop {
        if let Ok((reason, message)) = repairs.recv().await
            && let Some(node) = nodes.get("", name)
        {
            recorder.event(&*node, EventType::Warning, reason, message);
        }
    }
}
