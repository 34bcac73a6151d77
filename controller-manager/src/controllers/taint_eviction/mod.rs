//! Taint eviction controller: deletes pods from nodes with NoExecute taints they do not, or no longer, tolerate.
//!
//! `timers` decides when a pod is due. Its node is then read from the API server, because the cache may be behind.

#[cfg(test)]
mod tests;
mod timers;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Taint};
use keelson_client::{Event, Informer, Key};
use keelson_controller::runtime::WorkError;
use keelson_controller::{Executor, Now, Plan, Queue};
use keelson_rules::taints::{self, NO_EXECUTE};
use kube::Api;
use parking_lot::Mutex;

use self::timers::{Timers, eviction_event};
use crate::context::Context;
use crate::controllers::node_lifecycle::{BY_NODE, ready};
use crate::pod_cache::CachedPod;
use crate::removal::{Pace, RECHECK_DELAY, disrupt, is_marked};
use crate::{pods, triggers};

const NAME: &str = "taint-eviction-controller";
const WORKERS: usize = 8;

/// Starts the controller.
pub fn start(context: &Context) {
    let evictions = Arc::new(Evictions {
        nodes: context.nodes(),
        pods: context.cached_pods(),
        api: Api::all(context.client.clone()),
        executor: context.executor(NAME),
        timers: Mutex::default(),
        pace: Pace::default(),
    });
    evictions.pods.add_index(BY_NODE, pods::by_node);
    let queue = Queue::default();
    triggers::on_change(&evictions.pods, &queue, affected_pod);
    let shared = evictions.clone();
    triggers::on_change(&evictions.nodes, &queue, move |event| shared.affected_pods(event));
    let shared = evictions.clone();
    queue.add_source(move || {
        let nodes = shared.nodes.list().into_iter().map(Event::Added);
        nodes.flat_map(|node| shared.affected_pods(&node)).collect()
    });
    let shared = evictions.clone();
    context.spawn_synced(async move { shared.timers.lock().start(Now::monotonic()) });
    context.drive(NAME, queue, WORKERS, move |key: Key| {
        let evictions = evictions.clone();
        async move { evictions.sync(&key).await }
    });
}

fn affected_pod(event: &Event<CachedPod>) -> Option<Key> {
    let is_unchanged = matches!(event, Event::Modified { old, new }
        if old.identity.uid == new.identity.uid
            && old.node_name == new.node_name
            && old.spec.tolerations == new.spec.tolerations);
    let pod = event.object();
    (!is_unchanged && !pods::node_name(pod).is_empty()).then(|| Key::of(pod.as_ref()))
}

fn no_execute(node: Option<&Arc<Node>>) -> Vec<Taint> {
    let all = node.into_iter().flat_map(|node| taints::of_node(node));
    all.filter(|taint| taint.effect == NO_EXECUTE).cloned().collect()
}

struct Evictions {
    nodes: Informer<Node>,
    pods: Informer<CachedPod>,
    api: Api<Node>,
    executor: Executor,
    timers: Mutex<Timers>,
    pace: Pace,
}

impl Evictions {
    /// The pods of a node whose NoExecute taints have changed.
    fn affected_pods(&self, event: &Event<Node>) -> Vec<Key> {
        let (before, after) = triggers::before_and_after(event);
        let taints = no_execute(after);
        if taints == no_execute(before) {
            return Vec::new();
        }
        let name = event.object().metadata.name.as_deref().unwrap_or_default();
        let keys = triggers::keys(&self.pods.by_index(BY_NODE, name));
        if taints.is_empty() {
            // The node may be tainted again before its pods are planned.
            self.timers.lock().cancel(&keys);
        }
        keys
    }

    async fn sync(&self, key: &Key) -> Result<Option<Duration>, WorkError> {
        let pod = self.pods.get_key(key);
        let node = (pod.as_ref()).and_then(|pod| self.nodes.get("", pods::node_name(pod)));
        let taints = no_execute(node.as_ref());
        let plan = (self.timers.lock()).plan(key, pod.as_deref(), &taints, Now::monotonic());
        let left = plan.retry_after;
        // The futures are boxed, because nearly every pod needs neither.
        if !plan.report.notes.is_empty() {
            Box::pin(self.executor.execute(plan)).await?;
        }
        match (pod, node, left) {
            (Some(pod), Some(node), Some(Duration::ZERO)) => Box::pin(self.evict(&pod, &node)).await,
            _ => Ok(left),
        }
    }

    async fn evict(&self, pod: &CachedPod, cached: &Arc<Node>) -> Result<Option<Duration>, WorkError> {
        // Deleting a pod again would change nothing.
        if pod.identity.deletion_timestamp.is_some() && is_marked(pod) {
            return Ok(None);
        }
        self.pace.turn().await;
        let live = self.api.get_opt(pods::node_name(pod)).await?.map(Arc::new);
        let is_due = self
            .timers
            .lock()
            .is_due_after_read(&Key::of(pod), Now::monotonic());
        if !is_due || !live.is_some_and(|live| confirms(&live, cached)) {
            return Ok(Some(RECHECK_DELAY));
        }
        self.executor
            .execute(plan_eviction(pod, Timestamp::now()))
            .await?;
        Ok(None)
    }
}

/// Whether the stored node agrees with the cached one in all that an eviction rests on. A node that has become ready
/// keeps its taint until the cache shows that.
fn confirms(live: &Arc<Node>, cached: &Arc<Node>) -> bool {
    no_execute(Some(live)) == no_execute(Some(cached)) && ready(live) == ready(cached)
}

fn plan_eviction(pod: &CachedPod, now: Timestamp) -> Plan {
    let message = "Taint manager: deleting due to NoExecute taint";
    let mut plan = Plan::of(disrupt(pod, "DeletionByTaintManager", message, now));
    if !is_marked(pod) {
        plan.note(eviction_event(pod, "Marking for deletion"));
    }
    plan
}
