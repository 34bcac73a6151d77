//! Node lifecycle controller: detects missed heartbeats and taints nodes by their conditions.
//!
//! A heartbeat is a Lease renewal or a status update, timed by this process's clock. After the grace period without
//! one, the node's conditions become Unknown. NoSchedule taints follow at once, and NoExecute taints at a limited rate
//! per zone. While all nodes are unhealthy none is tainted NoExecute, because the control plane is more likely at
//! fault.

mod health;
mod lease_check;
mod zones;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::{Event, EventType, Informer, Key, Recorder};
use keelson_controller::{Action, Controller, Failure, Note, Plan, Queue, Verb};
use keelson_rules::taints::{self, NO_EXECUTE, NO_SCHEDULE};
use kube::Api;
use kube::runtime::watcher;
use parking_lot::Mutex;
use serde_json::json;

use self::health::Timeouts;
pub(in crate::controllers) use self::health::ready;
use self::zones::{Rates, Zones};
#[expect(deprecated, reason = "the earlier path")]
pub use crate::compat::by_node;
use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{pods, triggers};

const NAME: &str = "node-lifecycle-controller";
/// Source of its events.
pub const SOURCE: &str = "node-controller";
const LEASE_NAMESPACE: &str = "kube-node-lease";
/// Index of pods by node.
pub const BY_NODE: &str = "node";

/// Starts the controller.
pub fn start(context: &Context) {
    let nodes = context.nodes();
    let pods = context.cached_pods();
    pods.add_index(BY_NODE, pods::by_node);
    let lease_api: Api<Lease> = Api::namespaced(context.watch_client(), LEASE_NAMESPACE);
    let leases = context.filtered(lease_api.clone(), watcher::Config::default());
    let heartbeats: Arc<Mutex<HashMap<String, Heartbeat>>> = Arc::default();
    let queue = Queue::default();
    let zones: Arc<Mutex<Zones>> = Arc::default();
    let counted = zones.clone();
    nodes.on(move |event| {
        let (before, after) = triggers::before_and_after(event);
        let mut zones = counted.lock();
        before.into_iter().for_each(|node| zones.count(node, -1));
        after.into_iter().for_each(|node| zones.count(node, 1));
    });
    follow_nodes(&nodes, &heartbeats, context.recorder.for_source(SOURCE));
    triggers::on_self(&nodes, &queue);
    let on_lease = heartbeats.clone();
    leases.on(move |event| {
        let name = event.object().metadata.name.clone().unwrap_or_default();
        if lease_check::is_renewal(event)
            && let Some(heartbeat) = on_lease.lock().get_mut(&name)
        {
            heartbeat.at = Timestamp::now();
        }
    });
    let config = &context.config;
    let controller = Nodes {
        nodes,
        pods,
        lease_checks: lease_check::start(context, lease_api, leases, heartbeats.clone(), queue.clone()),
        heartbeats,
        timeouts: Timeouts {
            grace_s: config.node_monitor_grace_period.as_secs() as i64,
            startup_grace_s: config.node_startup_grace_period.as_secs() as i64,
        },
        zones,
        not_ready: Mutex::default(),
        rates: Rates {
            normal: config.node_eviction_rate,
            secondary: config.secondary_node_eviction_rate,
            unhealthy_share: config.unhealthy_zone_threshold,
            large: config.large_cluster_size_threshold,
        },
    };
    context.run(Arc::new(controller), queue, SOURCE, 1);
}

/// A node's last heartbeat, by this process's clock.
#[derive(Clone, Copy, Debug, Default)]
struct Heartbeat {
    since: Timestamp,
    at: Timestamp,
    /// The `at` after which the API server has confirmed that no renewal came.
    confirmed_last: Option<Timestamp>,
    /// The Lease's `renewTime` at the last check.
    checked_renewal: Option<Timestamp>,
}

impl Heartbeat {
    fn is_confirmed_last(&self) -> bool {
        self.confirmed_last == Some(self.at)
    }
}

/// Records heartbeats, and events for added and removed nodes.
fn follow_nodes(
    nodes: &Informer<Node>,
    heartbeats: &Arc<Mutex<HashMap<String, Heartbeat>>>,
    recorder: Recorder,
) {
    let heartbeats = heartbeats.clone();
    nodes.on(move |event| {
        let node = event.object();
        let name = node.metadata.name.clone().unwrap_or_default();
        let now = Timestamp::now();
        match event {
            Event::Added(_) => {
                let heartbeat = Heartbeat {
                    since: now,
                    at: now,
                    ..Heartbeat::default()
                };
                heartbeats.lock().insert(name.clone(), heartbeat);
                let message = format!("Node {name} event: Registered Node {name} in Controller");
                recorder.event_on(reference(node), EventType::Normal, "RegisteredNode", message);
            }
            Event::Modified { old, new } if health::posted(old, new) => {
                if let Some(heartbeat) = heartbeats.lock().get_mut(&name) {
                    heartbeat.at = now;
                }
            }
            Event::Modified { .. } => {}
            Event::Deleted(_) => {
                heartbeats.lock().remove(&name);
                let message = format!("Node {name} event: Removing Node {name} from Controller");
                recorder.event_on(reference(node), EventType::Normal, "RemovingNode", message);
            }
        }
    });
}

fn reference(node: &Node) -> ObjectReference {
    ObjectReference {
        resource_version: None,
        ..keelson_client::events::reference(node)
    }
}

struct Nodes {
    nodes: Informer<Node>,
    pods: Informer<CachedPod>,
    /// The last heartbeat of each node.
    heartbeats: Arc<Mutex<HashMap<String, Heartbeat>>>,
    lease_checks: Queue<Key>,
    timeouts: Timeouts,
    /// The state of the eviction rate limits.
    zones: Arc<Mutex<Zones>>,
    /// Nodes that reported Ready=False when they were last planned.
    not_ready: Mutex<HashSet<String>>,
    rates: Rates,
}

impl Controller for Nodes {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plan(&self, key: &Key, now: Timestamp, failure: Option<&Failure>) -> Plan {
        let was_not_ready = self.not_ready.lock().remove(&key.name);
        let Some(node) = self.nodes.get_key(key) else {
            return Plan::nothing();
        };
        let Some(heartbeat) = self.heartbeats.lock().get(&key.name).copied() else {
            return Plan::nothing();
        };
        if self.timeouts.left_s(&node, heartbeat.since, heartbeat.at, now) <= 0
            && !heartbeat.is_confirmed_last()
            && health::with_unknown_conditions(&node, now).is_some()
        {
            self.lease_checks.add(key.clone());
            return Plan::waiting("its Lease is being read");
        }
        let is_not_ready = health::ready(&node) == "False";
        if is_not_ready {
            self.not_ready.lock().insert(key.name.clone());
        }
        let mut zones = self.zones.lock();
        let seen = Observed {
            node: &node,
            pods: &self.pods.by_index(BY_NODE, &key.name),
            heartbeat,
            turned_not_ready: is_not_ready && (!was_not_ready || failure.is_some()),
            pause_s: zones::pause_s(&node, &self.rates, &zones, now),
        };
        let plan = reconcile(&seen, &self.timeouts, now);
        if plan.taints_no_execute {
            zones.tainted(&node, now);
        }
        plan.plan
    }
}

/// The input of a reconcile.
struct Observed<'a> {
    node: &'a Node,
    /// Pods bound to it.
    pods: &'a [Arc<CachedPod>],
    heartbeat: Heartbeat,
    /// The node reports Ready=False and its pods have not been marked yet.
    turned_not_ready: bool,
    /// Seconds until a NoExecute taint may be added; `None` while no node may be tainted.
    pause_s: Option<i64>,
}

struct Decided {
    plan: Plan,
    taints_no_execute: bool,
}

fn reconcile(seen: &Observed, timeouts: &Timeouts, now: Timestamp) -> Decided {
    let node = seen.node;
    let mut plan = Plan::nothing();
    let silent_in_s = timeouts.left_s(node, seen.heartbeat.since, seen.heartbeat.at, now);
    if silent_in_s <= 0 {
        if let Some(updated) = health::with_unknown_conditions(node, now) {
            if health::ready(node) == "True" {
                plan.note(not_ready(node));
            }
            plan.actions.push(write_conditions(&updated));
            plan.actions.extend(pods_not_ready(seen.pods, now));
            return Decided {
                plan,
                taints_no_execute: false,
            };
        }
    } else {
        plan.again_after(std::time::Duration::from_secs(silent_in_s.unsigned_abs()));
    }
    let (taints, added, wait_s) = wanted_taints(seen, now);
    if let Some(wait_s) = wait_s {
        plan.again_after(std::time::Duration::from_secs(wait_s.max(1).unsigned_abs()));
    }
    let mut updated = health::labelled(node);
    if taints.as_slice() != taints::of_node(node) {
        let spec = updated
            .get_or_insert_with(|| node.clone())
            .spec
            .get_or_insert_default();
        spec.taints = (!taints.is_empty()).then_some(taints);
    }
    // Written after the pods, whose endpoints lose traffic meanwhile, and also if one of them fails.
    plan.status = updated.as_ref().map(Action::update);
    // A running kubelet may mark its pods ready again, so they are marked only once.
    if health::ready(node) == "Unknown" || seen.turned_not_ready {
        plan.actions.extend(pods_not_ready(seen.pods, now));
    }
    Decided {
        plan,
        taints_no_execute: added,
    }
}

/// A patch, because the cached node lacks its images. It fails if the node has changed.
fn write_conditions(node: &Node) -> Action {
    let conditions = node.status.as_ref().map(|status| &status.conditions);
    let version = &node.metadata.resource_version;
    let patch = json!({"metadata": {"resourceVersion": version}, "status": {"conditions": conditions}});
    Action::patch(Verb::MergePatch, node, patch).to_subresource("status")
}

fn not_ready(node: &Node) -> Note {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let mut note = Note::normal(
        node,
        "NodeNotReady",
        format!("Node {name} status is now: NodeNotReady"),
    );
    note.object = reference(node);
    note
}

/// The interval at which an unreachable node is rechecked while evictions are paused.
const PAUSED_RECHECK_S: i64 = 5;

/// The taints that the node's conditions require, whether a NoExecute taint is new, and the time until one is allowed.
fn wanted_taints(
    seen: &Observed,
    now: Timestamp,
) -> (Vec<k8s_openapi::api::core::v1::Taint>, bool, Option<i64>) {
    let node = seen.node;
    let before = taints::of_node(node);
    let by_conditions = health::no_schedule(node);
    let ours = |t: &k8s_openapi::api::core::v1::Taint| health::is_managed(&t.key) && t.effect == NO_SCHEDULE;
    let mut after: Vec<_> = before
        .iter()
        .filter(|t| !ours(t) || by_conditions.contains(&t.key.as_str()))
        .cloned()
        .collect();
    for key in by_conditions {
        if !after.iter().any(|t| t.key == key && t.effect == NO_SCHEDULE) {
            after.push(taints::taint(key, NO_SCHEDULE, Some(now)));
        }
    }
    let wanted = health::no_execute(node);
    let lifecycle = |key: &str| matches!(key, taints::NOT_READY | taints::UNREACHABLE);
    let had_other = after.iter().any(|t| t.effect == NO_EXECUTE && lifecycle(&t.key));
    after.retain(|t| {
        t.effect != NO_EXECUTE
            || !lifecycle(&t.key)
            || (Some(t.key.as_str()) == wanted && seen.pause_s.is_some())
    });
    let Some(key) = wanted.filter(|key| !after.iter().any(|t| t.effect == NO_EXECUTE && t.key == *key))
    else {
        return (after, false, None);
    };
    match seen.pause_s {
        // Replacing one NoExecute taint with the other is not rate-limited.
        Some(_) if had_other => after.push(taints::taint(key, NO_EXECUTE, Some(now))),
        Some(wait_s) if wait_s <= 0 => {
            after.push(taints::taint(key, NO_EXECUTE, Some(now)));
            return (after, true, None);
        }
        // Requeue while evictions are paused, because a dead node causes no further watch events.
        wait_s => return (after, false, Some(wait_s.unwrap_or(PAUSED_RECHECK_S))),
    }
    (after, false, None)
}

/// Marks the ready pods of a node as not ready, so that Services drop them.
///
/// Strategic patches in name order are sent concurrently, so that no endpoint waits for the writes of the others.
fn pods_not_ready(on_node: &[Arc<CachedPod>], now: Timestamp) -> Vec<Action> {
    let ready = on_node.iter().filter(|pod| pods::is_ready(pod));
    let mut actions: Vec<Action> = ready.map(|pod| pod_not_ready(pod, now)).collect();
    actions.sort_by(|a, b| a.target.name.cmp(&b.target.name));
    actions
}

fn pod_not_ready(pod: &CachedPod, now: Timestamp) -> Action {
    let patch = json!({
        "metadata": {"resourceVersion": pod.identity.resource_version},
        "status": {"conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": Time(now)}]},
    });
    Action::patch(Verb::StrategicPatch, pod, patch)
        .to_subresource("status")
        .on_success(Note::warning(pod, "NodeNotReady", "Node is not ready"))
        .tolerating(&[404])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cached;
    use k8s_openapi::api::core::v1::{NodeCondition, NodeSpec, NodeStatus, Pod, PodCondition, PodStatus};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    const TIMEOUTS: Timeouts = Timeouts {
        grace_s: 50,
        startup_grace_s: 60,
    };

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn node(ready: &str, taints: &[(&str, &str)]) -> Node {
        Node {
            metadata: ObjectMeta {
                name: Some("n1".into()),
                ..ObjectMeta::default()
            },
            spec: Some(NodeSpec {
                taints: Some(
                    taints
                        .iter()
                        .map(|(key, effect)| taints::taint(key, effect, None))
                        .collect(),
                ),
                ..NodeSpec::default()
            }),
            status: Some(NodeStatus {
                conditions: Some(vec![NodeCondition {
                    type_: "Ready".into(),
                    status: ready.into(),
                    ..NodeCondition::default()
                }]),
                ..NodeStatus::default()
            }),
        }
    }

    fn decide(node: &Node, heard_s: i64, now_s: i64, pause_s: Option<i64>) -> Plan {
        let seen = Observed {
            node,
            pods: &[],
            turned_not_ready: false,
            heartbeat: Heartbeat {
                since: at(0),
                at: at(heard_s),
                ..Heartbeat::default()
            },
            pause_s,
        };
        reconcile(&seen, &TIMEOUTS, at(now_s)).plan
    }

    fn taints_after(plan: &Plan) -> Vec<String> {
        let Some(update) = &plan.status else {
            return vec!["unchanged".into()];
        };
        let taints = update.body["spec"]["taints"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        taints
            .iter()
            .map(|t| format!("{}:{}", t["key"], t["effect"]).replace('"', ""))
            .collect()
    }

    #[test]
    fn silence_becomes_unknown() {
        let healthy = node("True", &[]);
        let plan = decide(&healthy, 100, 120, Some(0));
        assert!(plan.actions.is_empty() && plan.status.is_none());
        assert_eq!(plan.retry_after.unwrap().as_secs(), 30);
        let plan = decide(&healthy, 100, 150, Some(0));
        assert_eq!(plan.report.notes[0].reason, "NodeNotReady");
        let conditions = plan.actions[0].body["status"]["conditions"].as_array().unwrap();
        let ready = conditions.iter().find(|c| c["type"] == "Ready").unwrap();
        assert_eq!(
            (&ready["status"], &ready["reason"]),
            (&"Unknown".into(), &"NodeStatusUnknown".into())
        );
        assert_eq!(conditions.len(), 4);
    }

    #[test]
    fn patches_only_the_conditions_of_the_observed_node() {
        let mut silent = node("True", &[]);
        silent.metadata.resource_version = Some("7".to_owned());
        let plan = decide(&silent, 100, 150, Some(0));
        let action = &plan.actions[0];
        assert!(matches!(action.verb, Verb::MergePatch));
        assert_eq!(action.body["metadata"]["resourceVersion"], "7");
        assert_eq!(action.body["status"].as_object().unwrap().len(), 1);
    }

    #[test]
    fn taints_follow_conditions() {
        let (unreachable, not_ready) = (taints::UNREACHABLE, taints::NOT_READY);
        let on = |key: &str, effect: &str| format!("{key}:{effect}");
        let table = [
            (node("True", &[]), Some(0), vec!["unchanged".to_owned()]),
            (
                node("Unknown", &[]),
                Some(0),
                vec![on(unreachable, NO_SCHEDULE), on(unreachable, NO_EXECUTE)],
            ),
            (node("Unknown", &[]), Some(5), vec![on(unreachable, NO_SCHEDULE)]),
            (node("Unknown", &[]), None, vec![on(unreachable, NO_SCHEDULE)]),
            (
                node(
                    "False",
                    &[
                        (unreachable, NO_SCHEDULE),
                        (unreachable, NO_EXECUTE),
                        ("own", NO_EXECUTE),
                    ],
                ),
                Some(5),
                vec![
                    on("own", NO_EXECUTE),
                    on(not_ready, NO_SCHEDULE),
                    on(not_ready, NO_EXECUTE),
                ],
            ),
            (
                node("True", &[(unreachable, NO_EXECUTE), (unreachable, NO_SCHEDULE)]),
                Some(0),
                vec![],
            ),
        ];
        for (node, pause_s, expected) in table {
            assert_eq!(
                taints_after(&decide(&node, 100, 101, pause_s)),
                expected,
                "{node:?}"
            );
        }
    }

    fn pod(name: &str, ready: &str) -> Arc<CachedPod> {
        cached(Pod {
            metadata: ObjectMeta {
                name: Some(name.into()),
                ..ObjectMeta::default()
            },
            status: Some(PodStatus {
                conditions: Some(vec![PodCondition {
                    type_: "Ready".into(),
                    status: ready.into(),
                    ..PodCondition::default()
                }]),
                ..PodStatus::default()
            }),
            ..Pod::default()
        })
    }

    #[test]
    fn pods_are_marked_unready_with_their_node() {
        let (unreachable, not_ready) = (taints::UNREACHABLE, taints::NOT_READY);
        for (ready, taint, turned_not_ready, writes) in [
            ("Unknown", unreachable, false, 1),
            ("False", not_ready, true, 1),
            ("False", not_ready, false, 0),
        ] {
            let seen = Observed {
                node: &node(ready, &[(taint, NO_SCHEDULE), (taint, NO_EXECUTE)]),
                pods: &[pod("a", "True"), pod("b", "False")],
                heartbeat: Heartbeat {
                    since: at(0),
                    at: at(100),
                    ..Heartbeat::default()
                },
                turned_not_ready,
                pause_s: Some(0),
            };
            let actions = reconcile(&seen, &TIMEOUTS, at(101)).plan.actions;
            assert_eq!(actions.len(), writes, "{ready}");
            for action in actions {
                assert_eq!(action.body["status"]["conditions"][0]["status"], "False");
            }
        }
    }

    #[test]
    fn pods_of_a_lost_node_are_marked_in_one_batch_before_its_taints() {
        let silent = node("True", &[]);
        let unknown = health::with_unknown_conditions(&silent, at(100)).unwrap();
        for (node, expected, is_tainted) in [(&silent, "n1 a b", false), (&unknown, "a b", true)] {
            let seen = Observed {
                node,
                pods: &[pod("b", "True"), pod("a", "True")],
                heartbeat: Heartbeat::default(),
                turned_not_ready: false,
                pause_s: Some(0),
            };
            let plan = reconcile(&seen, &TIMEOUTS, at(100)).plan;
            let names = Vec::from_iter(plan.actions.iter().map(|action| action.target.name.as_str()));
            assert_eq!(names.join(" "), expected);
            assert_eq!(plan.status.is_some(), is_tainted);
            let mut of_pods = plan.actions.iter().filter(|action| action.target.kind == "Pod");
            assert!(of_pods.all(|action| action.verb == Verb::StrategicPatch));
        }
    }

    #[test]
    fn dead_node_is_rechecked_while_evictions_are_paused() {
        assert_eq!(
            decide(&node("Unknown", &[]), 100, 101, None)
                .retry_after
                .unwrap()
                .as_secs(),
            5
        );
    }
}
