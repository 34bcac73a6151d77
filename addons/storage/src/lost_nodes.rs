//! Confirms that a Node is gone before its released volumes are given up. Their directories would stay on its disk for
//! ever, and a Node is often deleted only to be registered again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::{Informer, Key};
use keelson_controller::Queue;
use kube::Api;
use kube::api::ListParams;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::volume::{self, Task};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The API server must say this many times in a row that the Node does not exist, which takes at least 30 s.
const CHECKS: u32 = 7;
/// Nodes that are checked at a time. The others wait, so that many lost Nodes are given up more slowly.
const NODES_MAX: usize = 8;

/// How many checks in a row have not found each Node.
#[derive(Clone, Default)]
pub struct Absences(Arc<Mutex<HashMap<String, u32>>>);

impl Absences {
    pub fn is_lost(&self, node: &str) -> bool {
        self.0.lock().get(node).is_some_and(|checks| *checks >= CHECKS)
    }

    /// Records the Nodes that one round of checks has not found. All others start again.
    fn record(&self, absent: Vec<String>) {
        let mut checks = self.0.lock();
        let next = |node: String| {
            let count = checks.get(&node).map_or(1, |count| count.saturating_add(1));
            (node, count)
        };
        *checks = absent.into_iter().map(next).collect();
    }
}

/// Makes requests only while a released volume names a Node that the cache lacks. Never returns.
pub async fn confirm(
    api: Api<Node>,
    nodes: Informer<Node>,
    volumes: Informer<PersistentVolume>,
    absences: Absences,
    queue: Queue<Key>,
) {
    let changed = Arc::new(Notify::new());
    let (node_changed, volume_changed) = (changed.clone(), changed.clone());
    nodes.on(move |_| node_changed.notify_one());
    volumes.on(move |_| volume_changed.notify_one());
    loop {
        let mut released = volumes.list();
        released.retain(|volume| Task::of(volume) == Some(Task::Delete));
        let named = released.iter().filter_map(|volume| volume::node(volume));
        let suspects = BTreeSet::from_iter(named.filter(|name| nodes.get("", name).is_none()));
        let mut absent = Vec::new();
        for name in suspects.iter().take(NODES_MAX) {
            // The add-on may list Nodes, but not get them.
            let only = ListParams::default().fields(&format!("metadata.name={name}"));
            match api.list(&only).await {
                Ok(found) => absent.extend(found.items.is_empty().then(|| (*name).to_owned())),
                Err(error) => tracing::warn!(node = name, %error, "cannot check whether the Node exists"),
            }
        }
        absences.record(absent);
        for volume in &released {
            if volume::node(volume).is_some_and(|name| absences.is_lost(name)) {
                queue.add(Key::of(&**volume));
            }
        }
        if suspects.is_empty() {
            changed.notified().await;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_lost_only_after_uninterrupted_checks() {
        let absences = Absences::default();
        for round in 0..CHECKS {
            assert!(!absences.is_lost("gone"));
            let unanswered = (round != 1).then_some("unanswered");
            absences.record(
                ["gone"]
                    .into_iter()
                    .chain(unanswered)
                    .map(str::to_owned)
                    .collect(),
            );
        }
        assert_eq!(
            (absences.is_lost("gone"), absences.is_lost("unanswered")),
            (true, false)
        );
        absences.record(Vec::new());
        assert!(!absences.is_lost("gone"));
    }
}
