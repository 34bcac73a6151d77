//! Taint eviction controller: deletes pods from nodes with NoExecute taints they do not, or no longer, tolerate.
//!
//! `tolerationSeconds` counts from the later of the pod's start and the taint's `timeAdded`. A taint without that field
//! counts from when it was first seen.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PodCondition, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Action, Controller, Failure, Note, Plan, Queue};
use keelson_rules::taints::{self, NO_EXECUTE};
use parking_lot::Mutex;

use crate::context::Context;
use crate::controllers::node_lifecycle::BY_NODE;
use crate::pod_cache::CachedPod;
use crate::pods;

const NAME: &str = "taint-eviction-controller";

/// Starts the controller.
pub fn start(context: &Context) {
    let nodes = context.nodes();
    let pods = context.cached_pods();
    pods.add_index(BY_NODE, pods::by_node);
    let queue = Queue::default();
    let first_seen: Arc<Mutex<HashMap<(String, String), Timestamp>>> = Arc::default();
    let changed = queue.clone();
    pods.on(move |event| {
        let is_relevant = match event {
            Event::Added(_) => true,
            Event::Modified { old, new } => {
                pods::node_name(old) != pods::node_name(new) || old.spec.tolerations != new.spec.tolerations
            }
            Event::Deleted(_) => true,
        };
        if is_relevant && !pods::node_name(event.object()).is_empty() {
            changed.add(Key::of(event.object().as_ref()));
        }
    });
    let (on_node, all) = (queue.clone(), pods.clone());
    let seen = first_seen.clone();
    nodes.on(move |event| {
        let node = event.object();
        let name = node.metadata.name.as_deref().unwrap_or_default();
        note_first_seen(&mut seen.lock(), event, name);
        let before = match event {
            Event::Modified { old, .. } => no_execute(old),
            _ => Vec::new(),
        };
        if !matches!(event, Event::Deleted(_)) && no_execute(node) != before {
            all.by_index(BY_NODE, name)
                .iter()
                .for_each(|pod| on_node.add(Key::of(pod.as_ref())));
        }
    });
    let controller = Evictions {
        nodes,
        pods,
        first_seen,
        pending: Mutex::default(),
    };
    context.run(Arc::new(controller), queue, NAME, 8);
}

fn note_first_seen(seen: &mut HashMap<(String, String), Timestamp>, event: &Event<Node>, name: &str) {
    let node = event.object();
    let keys: Vec<String> = match event {
        Event::Deleted(_) => Vec::new(),
        _ => no_execute(node).into_iter().map(|t| t.key).collect(),
    };
    seen.retain(|(node, key), _| node != name || keys.contains(key));
    for key in keys {
        seen.entry((name.to_owned(), key)).or_insert_with(Timestamp::now);
    }
}

fn no_execute(node: &Node) -> Vec<Taint> {
    taints::of_node(node)
        .iter()
        .filter(|t| t.effect == NO_EXECUTE)
        .cloned()
        .collect()
}

struct Evictions {
    nodes: Informer<Node>,
    pods: Informer<CachedPod>,
    /// When each taint (node, key) was first seen here; one entry per NoExecute taint that exists.
    first_seen: Arc<Mutex<HashMap<(String, String), Timestamp>>>,
    /// Pods whose toleration is running out, each with the event for a cancelled eviction.
    pending: Mutex<HashMap<Key, Note>>,
}

impl Controller for Evictions {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plan(&self, key: &Key, now: Timestamp, _: Option<&Failure>) -> Plan {
        let cancellation = self.pending.lock().remove(key);
        let Some(pod) = self.pods.get_key(key) else {
            let mut plan = Plan::nothing();
            plan.report.notes.extend(cancellation);
            return plan;
        };
        let node_name = pods::node_name(&pod).to_owned();
        let Some(node) = self.nodes.get("", &node_name) else {
            return Plan::nothing();
        };
        let first_seen = self.first_seen.lock();
        let since = |taint: &Taint| {
            let seen = || first_seen.get(&(node_name.clone(), taint.key.clone())).copied();
            taint
                .time_added
                .as_ref()
                .map(|t| t.0)
                .or_else(seen)
                .unwrap_or(now)
        };
        let taints: Vec<(Taint, Timestamp)> = no_execute(&node)
            .into_iter()
            .map(|taint| {
                let since = since(&taint);
                (taint, since)
            })
            .collect();
        let mut plan = reconcile(&pod, &taints, now);
        if plan.retry_after.is_some() {
            let cancellation = eviction_event(&pod, "Cancelling deletion of");
            self.pending.lock().insert(key.clone(), cancellation);
        } else if let Some(cancellation) = cancellation
            && (plan.actions.is_empty() || !tolerates_all(&pod, &taints))
        {
            // An untolerated taint replaces the scheduled eviction with an immediate one.
            plan.report.notes.insert(0, cancellation);
        }
        plan
    }
}

fn tolerates_all(pod: &CachedPod, taints: &[(Taint, Timestamp)]) -> bool {
    let tolerations = pod.spec.tolerations.as_slice();
    taints
        .iter()
        .all(|(taint, _)| taints::tolerated(tolerations, taint))
}

/// Taints with the time from which they count.
fn reconcile(pod: &CachedPod, taints: &[(Taint, Timestamp)], now: Timestamp) -> Plan {
    let tolerations = pod.spec.tolerations.as_slice();
    let started = pod
        .start_time
        .as_ref()
        .or(pod.identity.creation_timestamp.as_ref());
    let due = taints
        .iter()
        .filter_map(|(taint, since)| {
            let from = started
                .map_or(*since, |started| started.0.max(*since))
                .as_second();
            allowed_s(tolerations, taint).map(|seconds| from.saturating_add(seconds))
        })
        .min();
    match due {
        None => Plan::nothing(),
        Some(due) if due > now.as_second() => {
            let mut plan = Plan::waiting("the pod still tolerates the node's taints");
            plan.again_after(Duration::from_secs((due - now.as_second()).unsigned_abs()));
            plan
        }
        Some(_) => evict(pod, now),
    }
}

/// The seconds for which a taint is tolerated, by the first matching toleration; `None` means no limit.
fn allowed_s(tolerations: &[Toleration], taint: &Taint) -> Option<i64> {
    match tolerations
        .iter()
        .find(|toleration| taints::tolerates(toleration, taint))
    {
        Some(first) => first.toleration_seconds.map(|seconds| seconds.max(0)),
        None => Some(0),
    }
}

fn eviction_event(pod: &CachedPod, action: &str) -> Note {
    Note::normal(
        pod,
        "TaintManagerEviction",
        format!("{action} Pod {}", Key::of(pod)),
    )
}

fn evict(pod: &CachedPod, now: Timestamp) -> Plan {
    let mut conditions = pods::conditions(pod);
    conditions.retain(|c| c.type_ != "DisruptionTarget");
    conditions.push(PodCondition {
        type_: "DisruptionTarget".to_owned(),
        status: "True".to_owned(),
        reason: Some("DeletionByTaintManager".to_owned()),
        message: Some("Taint manager: deleting due to NoExecute taint".to_owned()),
        last_transition_time: Some(Time(now)),
        observed_generation: pod.identity.generation,
        ..PodCondition::default()
    });
    let already = pods::condition(pod, "DisruptionTarget").is_some_and(|c| c.status == "True");
    let mut plan = Plan::nothing();
    if !already {
        plan.note(eviction_event(pod, "Marking for deletion"));
        plan.actions
            .push(pods::write_conditions(pod, &conditions).tolerating(&[404]));
    }
    plan.actions.push(Action::delete(pod));
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cached;
    use k8s_openapi::api::core::v1::Pod;
    use k8s_openapi::api::core::v1::PodSpec;
    use keelson_controller::Verb;

    #[test]
    fn toleration_seconds_delay_eviction() {
        let at = |s| Timestamp::from_second(s).unwrap();
        let toleration = |key: &str, seconds: Option<i64>| Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            toleration_seconds: seconds,
            ..Toleration::default()
        };
        let taint = |key: &str| (taints::taint(key, NO_EXECUTE, None), at(100));
        type Row = (Vec<Toleration>, Vec<(Taint, Timestamp)>, Option<i64>, bool);
        let table: [Row; 7] = [
            (
                vec![toleration("a", None), toleration("a", Some(0))],
                vec![taint("a")],
                None,
                false,
            ),
            (vec![], vec![taint("a")], None, true),
            (vec![], vec![], None, false),
            (vec![toleration("a", None)], vec![taint("a")], None, false),
            (
                vec![toleration("a", Some(300))],
                vec![taint("a")],
                Some(200),
                false,
            ),
            (vec![toleration("a", Some(100))], vec![taint("a")], None, true),
            (
                vec![toleration("a", Some(300))],
                vec![taint("a"), taint("b")],
                None,
                true,
            ),
        ];
        for (tolerations, taints, wait_s, evicted) in table {
            let pod = Pod {
                spec: Some(PodSpec {
                    tolerations: Some(tolerations.clone()),
                    ..PodSpec::default()
                }),
                ..Pod::default()
            };
            let plan = reconcile(&cached(pod), &taints, at(200));
            assert_eq!(
                plan.retry_after.map(|d| d.as_secs() as i64),
                wait_s,
                "{tolerations:?}"
            );
            assert_eq!(
                plan.actions.iter().any(|a| a.verb == Verb::Delete),
                evicted,
                "{tolerations:?}"
            );
        }
    }

    #[tokio::test]
    async fn reports_the_cancellation_once_when_a_waiting_pod_is_gone() {
        let informers = keelson_client::Informers::new(crate::testing::client(|_| std::future::pending()));
        let key = Key::new("shop", "web");
        let cancellation = eviction_event(&cached(Pod::default()), "Cancelling deletion of");
        let controller = Evictions {
            nodes: informers.get(),
            pods: informers.get(),
            first_seen: Arc::default(),
            pending: Mutex::new(HashMap::from([(key.clone(), cancellation.clone())])),
        };
        let notes = || controller.plan(&key, Timestamp::UNIX_EPOCH, None).report.notes;
        assert_eq!([notes(), notes()], [vec![cancellation], vec![]]);
    }

    #[test]
    fn evicts_finished_pods_and_records_the_generation() {
        let pod = serde_json::json!({"metadata": {"generation": 3}, "status": {"phase": "Succeeded"}});
        let taint = (taints::taint("a", NO_EXECUTE, None), Timestamp::UNIX_EPOCH);
        let plan = reconcile(&crate::testing::object(pod), &[taint], Timestamp::UNIX_EPOCH);
        assert_eq!(
            plan.actions[0].body["status"]["conditions"][0]["observedGeneration"],
            3
        );
        assert_eq!(plan.actions[1].verb, Verb::Delete);
    }
}
