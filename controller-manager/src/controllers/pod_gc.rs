//! Pod garbage collector: force-deletes pods that no kubelet will remove.
//!
//! These are pods of deleted nodes, terminating pods that are unscheduled or on an out-of-service node, and the oldest
//! finished pods beyond the threshold. A node counts as deleted after a quarantine. Its state is read from the API server
//! before each pod is deleted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Node;
use keelson_client::{Event, Informer, Key};
use keelson_rules::taints;

use keelson_controller::{Action, Now, Plan, Queue, Verb};
use kube::{Api, Client};
use serde_json::json;

use crate::context::Context;
use crate::controllers::node_lifecycle::{BY_NODE, ready};
use crate::pod_cache::CachedPod;
use crate::removal::{Pace, Waits};
use crate::{pods, triggers};

const NAME: &str = "pod-garbage-collector-controller";
/// How long a node must be missing.
const QUARANTINE: Duration = Duration::from_secs(40);

/// Index of finished pods, under the empty value.
const FINISHED: &str = "finished";
/// Finished pods are counted at most this often.
const SWEEP_DELAY: Duration = Duration::from_secs(5);

/// Starts the controller.
pub fn start(context: &Context) {
    let collector = Arc::new(Collector {
        nodes: context.nodes(),
        pods: context.cached_pods(),
        client: context.client.clone(),
        quarantines: Waits::default(),
        pace: Pace::default(),
    });
    collector.pods.add_index(BY_NODE, pods::by_node);
    let queue: Queue<Key> = Queue::default();
    let shared = collector.clone();
    triggers::on_change(&collector.pods, &queue, move |event| {
        let key = Key::of(event.object().as_ref());
        if !matches!(event, Event::Modified { old, new } if old.identity.uid == new.identity.uid) {
            shared.quarantines.end(&key);
        }
        Some(key)
    });
    let shared = collector.clone();
    triggers::on_change(&collector.nodes, &queue, move |event| {
        let node = event.object();
        if matches!(event, Event::Modified { .. }) && !is_out_of_service(node) {
            return Vec::new();
        }
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let keys = triggers::keys(&shared.pods.by_index(BY_NODE, name));
        // The node existed until now, so an earlier absence does not count.
        keys.iter().for_each(|key| shared.quarantines.end(key));
        keys
    });
    let shared = collector.clone();
    queue.add_source(move || {
        let mut all = shared.pods.list();
        all.retain(|pod| pod.identity.deletion_timestamp.is_some() || shared.lacks_node(pod));
        triggers::keys(&all)
    });
    start_sweep(context, &collector.pods);
    let executor = context.executor(NAME);
    context.drive(NAME, queue, 4, move |key: Key| {
        let (collector, executor) = (collector.clone(), executor.clone());
        async move {
            let plan = collector.decide(&key, Now::monotonic()).await?;
            let again = plan.retry_after;
            executor.execute(plan).await?;
            Ok(again)
        }
    });
}

struct Collector {
    nodes: Informer<Node>,
    pods: Informer<CachedPod>,
    client: Client,
    /// The pods whose node is missing.
    quarantines: Waits<Key>,
    pace: Pace,
}

impl Collector {
    fn lacks_node(&self, pod: &CachedPod) -> bool {
        let node = pods::node_name(pod);
        !node.is_empty() && self.nodes.get("", node).is_none()
    }

    async fn decide(&self, key: &Key, now: Instant) -> Result<Plan, kube::Error> {
        let pod = self.pods.get_key(key);
        let is_orphan = pod.as_ref().is_some_and(|pod| self.lacks_node(pod));
        if !is_orphan {
            self.quarantines.end(key);
        }
        let Some(pod) = pod else {
            return Ok(Plan::nothing());
        };
        let node = pods::node_name(&pod);
        let quarantine =
            is_orphan.then(|| QUARANTINE.saturating_sub(self.quarantines.waited(key.clone(), now)));
        let out_of_service = self
            .nodes
            .get("", node)
            .is_some_and(|node| is_out_of_service(&node));
        let plan = reconcile(&pod, quarantine, out_of_service);
        if plan.actions.is_empty() || node.is_empty() {
            return Ok(plan);
        }
        self.pace.turn().await;
        match Api::<Node>::all(self.client.clone()).get_opt(node).await {
            Ok(None) if is_orphan => Ok(plan),
            Ok(Some(live)) if out_of_service && is_out_of_service(&live) => Ok(plan),
            // The cache is behind, or the API server is down and the node cannot register. The wait begins again.
            live => {
                self.quarantines.end(key);
                live.map(|_| Plan::after(QUARANTINE))
            }
        }
    }
}

fn is_out_of_service(node: &Node) -> bool {
    ready(node) != "True"
        && taints::of_node(node)
            .iter()
            .any(|taint| taint.key == taints::OUT_OF_SERVICE)
}

/// Enforces --terminated-pod-gc-threshold, in one pass for all pods that finished during `SWEEP_DELAY`.
fn start_sweep(context: &Context, all: &Informer<CachedPod>) {
    let Ok(threshold @ 1..) = usize::try_from(context.config.terminated_pod_gc_threshold) else {
        return;
    };
    all.add_index(FINISHED, |pod| {
        pods::is_finished(pod).then(String::new).into_iter().collect()
    });
    let queue = Queue::default();
    queue.add_source(|| vec![()]);
    let due = queue.clone();
    all.on(move |event| {
        if pods::is_finished(event.object()) {
            due.add_after((), SWEEP_DELAY);
        }
    });
    let (all, executor) = (all.clone(), context.executor(NAME));
    context.drive("terminated_pods", queue, 1, move |()| {
        let (plan, executor) = (sweep(all.by_index(FINISHED, ""), threshold), executor.clone());
        async move {
            executor.execute(plan).await?;
            Ok(None)
        }
    });
}

/// Deletes the finished pods beyond the threshold: evicted ones first, then the oldest.
fn sweep(mut finished: Vec<Arc<CachedPod>>, threshold: usize) -> Plan {
    finished.retain(|pod| pod.identity.deletion_timestamp.is_none());
    let surplus = finished.len().saturating_sub(threshold);
    finished.sort_by_cached_key(|pod| {
        let reason = pod.status.reason.as_deref();
        (reason != Some("Evicted"), pod.identity.creation_timestamp.clone())
    });
    Plan::of(finished[..surplus].iter().map(|pod| removed(pod)).collect())
}

/// `quarantine` is the time left for a missing node.
fn reconcile(pod: &CachedPod, quarantine: Option<Duration>, out_of_service: bool) -> Plan {
    let leaving = pod.identity.deletion_timestamp.is_some();
    let unscheduled = pods::node_name(pod).is_empty();
    // Only finalizers hold such a pod.
    if pods::is_finished(pod) && pod.identity.deletion_grace_period_seconds == Some(0) {
        return Plan::nothing();
    }
    match quarantine {
        Some(left) if !left.is_zero() => {
            let mut plan = Plan::waiting("the pod's node is missing");
            plan.again_after(left);
            return plan;
        }
        Some(_) => return Plan::of(ended(pod, "PodGC: node no longer exists")),
        None => {}
    }
    if leaving && (unscheduled || out_of_service) {
        return Plan::of(ended(pod, ""));
    }
    Plan::nothing()
}

fn removed(pod: &CachedPod) -> Action {
    Action::delete(pod).option("gracePeriodSeconds", json!(0))
}

/// Marks a pod as failed, with the reason of any disruption, and force-deletes it.
fn ended(pod: &CachedPod, disruption: &str) -> Vec<Action> {
    let mut actions = Vec::new();
    if !pods::is_finished(pod) {
        let mut status = json!({ "phase": "Failed", "observedGeneration": pod.identity.generation });
        if !disruption.is_empty() {
            status["conditions"] = json!([{
                "type": "DisruptionTarget",
                "status": "True",
                "reason": "DeletionByPodGC",
                "message": disruption,
                "observedGeneration": pod.identity.generation,
            }]);
        }
        let patch = Action::patch(Verb::StrategicPatch, pod, json!({ "status": status }));
        actions.push(patch.to_subresource("status").tolerating(&[404]));
    }
    actions.push(removed(pod));
    actions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cached, instant};
    use jiff::Timestamp;
    use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    fn pod(node: &str, phase: &str, leaving: bool) -> Pod {
        let mut pod = Pod {
            spec: Some(PodSpec {
                node_name: Some(node.into()),
                ..PodSpec::default()
            }),
            status: Some(PodStatus {
                phase: Some(phase.into()),
                ..PodStatus::default()
            }),
            ..Pod::default()
        };
        pod.metadata.deletion_timestamp = leaving.then_some(Time(Timestamp::UNIX_EPOCH));
        pod
    }

    /// A collector whose caches hold `pod` and `cached_nodes`, while the API server has a node without taints.
    async fn collector(pod: Pod, cached_nodes: serde_json::Value) -> Collector {
        let client = crate::testing::client(move |request| {
            let (pod, cached_nodes) = (pod.clone(), cached_nodes.clone());
            async move {
                let list = |items| json!({"metadata": {"resourceVersion": "1"}, "items": items});
                match request {
                    _ if request.contains("watch=true") => std::future::pending().await,
                    _ if request.contains("/pods") => list(json!([pod])),
                    _ if request.contains("/nodes/n") => json!({}),
                    _ => list(cached_nodes),
                }
            }
        });
        let informers = keelson_client::Informers::new(client.clone());
        let collector = Collector {
            nodes: informers.get(),
            pods: informers.get(),
            client,
            quarantines: Waits::default(),
            pace: Pace::default(),
        };
        collector.pods.synced().await;
        collector.nodes.synced().await;
        collector
    }

    #[tokio::test]
    async fn quarantine_restarts_if_only_the_cache_lacks_the_node() {
        let collector = collector(pod("n", "Running", false), json!([])).await;
        for second in [0, 40, 41] {
            let plan = collector
                .decide(&Key::new("", ""), instant(second))
                .await
                .unwrap();
            assert_eq!((plan.actions.len(), plan.retry_after), (0, Some(QUARANTINE)));
        }
    }

    #[tokio::test]
    async fn keeps_a_pod_whose_node_is_out_of_service_only_in_the_cache() {
        let taint = json!({"key": taints::OUT_OF_SERVICE, "effect": "NoExecute"});
        let node = json!({"metadata": {"name": "n"}, "spec": {"taints": [taint]}});
        let collector = collector(pod("n", "Running", true), json!([node])).await;
        let plan = collector.decide(&Key::new("", ""), instant(0)).await.unwrap();
        assert_eq!((plan.actions.len(), plan.retry_after), (0, Some(QUARANTINE)));
    }

    #[test]
    fn does_not_delete_a_pod_again_that_only_finalizers_hold() {
        let mut pod = pod("n", "Failed", true);
        pod.metadata.deletion_grace_period_seconds = Some(0);
        assert_eq!(
            reconcile(&cached(pod), Some(Duration::ZERO), false),
            Plan::nothing()
        );
    }

    #[test]
    fn force_deletes_abandoned_pods() {
        let table = [
            (pod("n", "Running", false), None, false, vec![]),
            (pod("n", "Running", false), Some(10), false, vec![]),
            (
                pod("n", "Running", false),
                Some(0),
                false,
                vec![Verb::StrategicPatch, Verb::Delete],
            ),
            (pod("n", "Failed", false), Some(0), false, vec![Verb::Delete]),
            (
                pod("", "Pending", true),
                None,
                false,
                vec![Verb::StrategicPatch, Verb::Delete],
            ),
            (pod("", "Pending", false), None, false, vec![]),
            (
                pod("n", "Running", true),
                None,
                true,
                vec![Verb::StrategicPatch, Verb::Delete],
            ),
            (pod("n", "Running", false), None, true, vec![]),
            (pod("n", "Running", true), None, false, vec![]),
        ];
        for (pod, left_s, out_of_service, expected) in table {
            let verbs: Vec<Verb> = reconcile(
                &cached(pod.clone()),
                left_s.map(Duration::from_secs),
                out_of_service,
            )
            .actions
            .iter()
            .map(|a| a.verb)
            .collect();
            assert_eq!(verbs, expected, "{pod:?}");
        }
    }

    #[test]
    fn sweep_deletes_the_oldest_finished_pods() {
        let finished = [3, 1, 4, 2].map(|second| {
            let mut pod = pod("n", "Succeeded", false);
            pod.metadata.name = Some(format!("p{second}"));
            pod.metadata.creation_timestamp = Some(Time(Timestamp::from_second(second).unwrap()));
            cached(pod)
        });
        let deleted: Vec<_> = sweep(finished.to_vec(), 2)
            .actions
            .into_iter()
            .map(|a| a.target.name)
            .collect();
        assert_eq!(deleted, ["p1", "p2"]);
    }
}
