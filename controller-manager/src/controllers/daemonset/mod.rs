//! DaemonSet controller: one pod on each node that fits.
//!
//! `placement` decides which nodes fit and how a pod is bound to its node (by node affinity, so that the scheduler
//! still places it); `rollout` decides which pods are replaced. One plan: the revision, then missing and superfluous
//! pods, then a step of the rolling update, then history and status.

mod backoff;
mod placement;
mod rollout;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::Node;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Action, Failure, Note, Plan, Planner, Queue, Verb};
use keelson_rules::selector;
use parking_lot::Mutex;
use serde_json::json;

use self::backoff::Backoff;
use crate::clock::Now;
use crate::context::Context;
use crate::history::{self, Current, HASH_LABEL};
use crate::pod_cache::CachedPod;
use crate::{owner, pods, template, triggers};

const NAME: &str = "daemonset-controller";
/// Pods created or deleted per plan, at most.
const BURST: usize = 250;

/// Starts the controller.
pub fn start(context: &Context) {
    let sets = context.informer::<DaemonSet>();
    let pods = context.cached_pods();
    let nodes = context.nodes();
    let revisions = context.informer::<ControllerRevision>();
    pods.add_index(owner::INDEX, owner::index);
    revisions.add_index(owner::INDEX, owner::index);
    let queue = Queue::default();
    triggers::on_self(&sets, &queue);
    triggers::on_owned(&pods, &queue, "DaemonSet");
    triggers::on_owned(&revisions, &queue, "DaemonSet");
    let all = sets.clone();
    triggers::on_orphans(&pods, &queue, move |pod| {
        all.list_namespace(pod.identity.namespace.as_deref().unwrap_or_default())
            .into_iter()
            .filter(|set| selects(set, pod.labels()))
            .map(|set| Key::of(set.as_ref()))
            .collect()
    });
    let (all, changed) = (sets.clone(), queue.clone());
    nodes.on(move |event| {
        if !matches!(event, Event::Modified { old, new } if placement::same(old, new)) {
            all.list()
                .iter()
                .for_each(|set| changed.add(Key::of(set.as_ref())));
        }
    });
    let workers = context.config.concurrent.daemonset_syncs;
    let controller = Sets {
        sets,
        pods,
        nodes,
        revisions,
        backoff: Mutex::default(),
    };
    context.run_planner(controller, queue, NAME, workers);
}

fn selects(set: &DaemonSet, labels: Option<&selector::Labels>) -> bool {
    let selector = set.spec.as_ref().map(|spec| &spec.selector);
    selector.is_some_and(|s| !selector::is_empty(s) && selector::matches(s, labels))
}

struct Sets {
    sets: Informer<DaemonSet>,
    pods: Informer<CachedPod>,
    nodes: Informer<Node>,
    revisions: Informer<ControllerRevision>,
    backoff: Mutex<Backoff>,
}

impl Planner for Sets {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plans(&self, key: &Key, now: Now, _: &[Failure]) -> Vec<Plan> {
        vec![self.plan(key, now)]
    }
}

impl Sets {
    fn plan(&self, key: &Key, now: Now) -> Plan {
        let Some(set) = self.sets.get_key(key) else {
            return Plan::nothing();
        };
        let Some(uid) = &set.metadata.uid else {
            return Plan::nothing();
        };
        let candidates = owner::candidates(&self.pods, &key.namespace, uid);
        let pods = owner::claim(set.as_ref(), candidates, |pod| selects(&set, pod.labels()));
        let candidates = owner::candidates(&self.revisions, &key.namespace, uid);
        let revisions = owner::claim(set.as_ref(), candidates, |r| {
            selects(&set, r.metadata.labels.as_ref())
        });
        let claims: Vec<Action> = pods.actions.into_iter().chain(revisions.actions).collect();
        if !claims.is_empty() {
            return Plan::of(claims);
        }
        reconcile(
            &Observed {
                set: &set,
                pods: &pods.owned,
                nodes: &self.nodes.list(),
                revisions: &revisions.owned,
                name_taken: &|name| self.revisions.get(&key.namespace, name).is_some(),
                backoff: &self.backoff,
            },
            now,
        )
    }
}

/// The input of a reconcile.
struct Observed<'a> {
    set: &'a DaemonSet,
    pods: &'a [Arc<CachedPod>],
    nodes: &'a [Arc<Node>],
    revisions: &'a [Arc<ControllerRevision>],
    name_taken: &'a dyn Fn(&str) -> bool,
    backoff: &'a Mutex<Backoff>,
}

/// A node, whether the DaemonSet should run there, and its pods there.
struct NodeState {
    node: String,
    should_run: bool,
    should_continue: bool,
    /// Oldest first.
    pods: Vec<Arc<CachedPod>>,
}

fn reconcile(seen: &Observed, now: Now) -> Plan {
    let set = seen.set;
    let Some(spec) = &set.spec else {
        return Plan::nothing();
    };
    if selector::is_empty(&spec.selector) {
        let message = "This daemon set is selecting all pods. A non-empty selector is required.";
        let mut plan = Plan::nothing();
        plan.note(Note::warning(set, "SelectingAll", message));
        return plan;
    }
    if set.metadata.deletion_timestamp.is_some() {
        return Plan::nothing();
    }
    let owner = history::Owner {
        meta: &set.metadata,
        reference: owner::reference(set),
        collisions: set.status.as_ref().and_then(|s| s.collision_count),
        observed_generation: set.status.as_ref().and_then(|s| s.observed_generation),
    };
    let current = match history::current(&owner, &spec.template, seen.revisions, seen.name_taken) {
        Current::Is(revision) => revision,
        Current::Write(action) => return Plan::of(vec![*action]),
        Current::Collision => {
            let mut updated = set.clone();
            let count = &mut updated.status.get_or_insert_default().collision_count;
            *count = Some(count.unwrap_or(0) + 1);
            return Plan::of(vec![Action::update_status(&updated)]);
        }
    };
    let merges = merge_duplicates(seen, &current);
    if !merges.is_empty() {
        return Plan::of(merges);
    }
    let hash = history::hash(&current);
    let node_states = node_states(seen, spec);
    let mut plan = Plan::nothing();
    let (mut create, mut delete) = manage(seen, &node_states, hash, &mut plan, now.monotonic);
    if create.is_empty() && delete.is_empty() {
        (create, delete) = rollout::step(spec, &node_states, hash, now.wall);
    }
    delete.extend(unscheduled_without_node(seen));
    let failed = |verb: &str| format!("Error {verb}: {{error}}");
    plan.actions.extend(delete.iter().take(BURST).map(|pod| {
        Action::delete(pod.as_ref())
            .on_success(Note::normal(set, "SuccessfulDelete", "Deleted pod: {name}"))
            .on_failure(Note::warning(set, "FailedDelete", failed("deleting")))
    }));
    plan.actions.extend(create.iter().take(BURST).map(|node| {
        let pod = placement::pod_for(set, spec, node, hash);
        Action::create(&pod)
            .on_success(Note::normal(set, "SuccessfulCreate", "Created pod: {name}"))
            .on_failure(Note::warning(set, "FailedCreate", failed("creating")))
    }));
    plan.actions.extend(surplus_revisions(seen, spec, &current));
    status(seen, spec, &node_states, hash, &mut plan, now.wall);
    plan
}

/// Moves the pods of other revisions with the current template to `current`, so that they are not replaced. Once none
/// is left, deletes those revisions.
fn merge_duplicates(seen: &Observed, current: &ControllerRevision) -> Vec<Action> {
    let is_duplicate = |revision: &&Arc<ControllerRevision>| {
        let data = revision.data.as_ref().zip(current.data.as_ref());
        revision.metadata.name != current.metadata.name
            && data.is_some_and(|(a, b)| template::same(&a.0, &b.0))
    };
    let duplicates: Vec<_> = seen.revisions.iter().filter(is_duplicate).collect();
    let hash = history::hash(current);
    let is_outdated = |pod: &&Arc<CachedPod>| {
        hash_of(pod).is_some_and(|own| own != hash && duplicates.iter().any(|r| history::hash(r) == own))
    };
    let relabel = |pod: &Arc<CachedPod>| {
        let patch = json!({"metadata": {"labels": {HASH_LABEL: hash}}});
        Action::patch(Verb::MergePatch, pod.as_ref(), patch).tolerating(&[404])
    };
    let patches: Vec<Action> = seen
        .pods
        .iter()
        .filter(is_outdated)
        .take(BURST)
        .map(relabel)
        .collect();
    if !patches.is_empty() {
        return patches;
    }
    duplicates
        .into_iter()
        .map(|revision| Action::delete(revision.as_ref()))
        .collect()
}

/// Deletes the oldest unused revisions beyond the limit. Unlike a StatefulSet's, those in use count towards it.
fn surplus_revisions(seen: &Observed, spec: &DaemonSetSpec, current: &ControllerRevision) -> Vec<Action> {
    let live: HashSet<String> = seen
        .pods
        .iter()
        .filter_map(|pod| hash_of(pod).map(str::to_owned))
        .collect();
    let old = seen
        .revisions
        .iter()
        .filter(|revision| revision.metadata.name != current.metadata.name);
    let in_use = old
        .filter(|revision| live.contains(history::hash(revision)))
        .count() as i32;
    let limit = spec.revision_history_limit.unwrap_or(10) - in_use;
    let name = current.metadata.name.as_deref().unwrap_or_default();
    history::cleanup(seen.revisions, &live, &[name], Some(limit.max(0)))
}

/// The pods that wait for a node that is gone. The pod garbage collector deletes only scheduled ones.
fn unscheduled_without_node(seen: &Observed) -> Vec<Arc<CachedPod>> {
    let nodes: HashSet<&str> = seen
        .nodes
        .iter()
        .filter_map(|node| node.metadata.name.as_deref())
        .collect();
    let is_stranded = |pod: &&Arc<CachedPod>| {
        pods::node_name(pod).is_empty()
            && pod.identity.deletion_timestamp.is_none()
            && pod
                .spec
                .pinned_node
                .as_deref()
                .is_some_and(|node| !nodes.contains(node))
    };
    seen.pods.iter().filter(is_stranded).cloned().collect()
}

/// A pod's revision hash.
fn hash_of(pod: &CachedPod) -> Option<&str> {
    pod.labels()?.get(HASH_LABEL).map(String::as_str)
}

fn node_states(seen: &Observed, spec: &DaemonSetSpec) -> Vec<NodeState> {
    let mut by_node: BTreeMap<String, Vec<Arc<CachedPod>>> = BTreeMap::new();
    let is_gone = |pod: &CachedPod| pods::is_finished(pod) && pod.identity.deletion_timestamp.is_some();
    for pod in seen.pods.iter().filter(|pod| !is_gone(pod)) {
        by_node
            .entry(placement::target(pod))
            .or_default()
            .push(pod.clone());
    }
    let order = |pod: &Arc<CachedPod>| {
        let meta = &pod.identity;
        (
            pods::node_name(pod).is_empty(),
            meta.creation_timestamp.as_ref().map(|t| t.0),
            meta.name.clone(),
        )
    };
    let pod_spec = placement::spec_with_tolerations(spec);
    seen.nodes
        .iter()
        .map(|node| {
            let name = node.metadata.name.clone().unwrap_or_default();
            let (should_run, should_continue) = placement::fits(&pod_spec, node);
            let mut pods = by_node.remove(&name).unwrap_or_default();
            pods.sort_by_key(order);
            NodeState {
                node: name,
                should_run,
                should_continue,
                pods,
            }
        })
        .collect()
}

/// The nodes that lack a pod, and the pods that are duplicate or misscheduled.
fn manage(
    seen: &Observed,
    node_states: &[NodeState],
    hash: &str,
    plan: &mut Plan,
    now: Instant,
) -> (Vec<String>, Vec<Arc<CachedPod>>) {
    let (mut create, mut delete) = (Vec::new(), Vec::new());
    let surges = seen
        .set
        .spec
        .as_ref()
        .is_some_and(|spec| rollout::max_surge(spec, node_states) > 0);
    for state in node_states {
        if state.should_run && state.pods.is_empty() {
            create.push(state.node.clone());
        } else if !state.should_continue {
            delete.extend(
                state
                    .pods
                    .iter()
                    .filter(|p| p.identity.deletion_timestamp.is_none())
                    .cloned(),
            );
        } else {
            let (finished, running): (Vec<_>, Vec<_>) = state
                .pods
                .iter()
                .filter(|pod| pod.identity.deletion_timestamp.is_none())
                .cloned()
                .partition(|pod| pods::is_finished(pod));
            for pod in finished {
                replace_finished(seen, &pod, &state.node, plan, &mut delete, now);
            }
            // A set that may surge does not wait for a terminating pod.
            if surges && state.should_run && running.is_empty() {
                create.push(state.node.clone());
            }
            // During a surge, the oldest pod of each revision stays, unless the old one is not ready.
            let is_new = |pod: &Arc<CachedPod>| hash_of(pod) == Some(hash);
            let (new, old): (Vec<_>, Vec<_>) = running.into_iter().partition(|pod| surges && is_new(pod));
            let is_replaced = !new.is_empty() && old.first().is_some_and(|pod| !pods::is_ready(pod));
            delete.extend(old.into_iter().skip(usize::from(!is_replaced)));
            delete.extend(new.into_iter().skip(1));
        }
    }
    (create, delete)
}

fn replace_finished(
    seen: &Observed,
    pod: &Arc<CachedPod>,
    node: &str,
    plan: &mut Plan,
    delete: &mut Vec<Arc<CachedPod>>,
    now: Instant,
) {
    let set = seen.set;
    if pods::phase(pod) == "Failed" {
        let (uid, generation) = (set.metadata.uid.clone(), set.metadata.generation);
        let key = (
            uid.unwrap_or_default(),
            generation.unwrap_or_default(),
            node.to_owned(),
        );
        if let Err(delay) = seen.backoff.lock().try_replace(key, now) {
            return plan.again_after(delay);
        }
    }
    let key = Key::of(pod.as_ref());
    plan.note(if pods::phase(pod) == "Failed" {
        let message = format!("Found failed daemon pod {key} on node {node}, will try to kill it");
        Note::warning(set, "FailedDaemonPod", message)
    } else {
        let message = format!("Found succeeded daemon pod {key} on node {node}, will try to delete it");
        Note::normal(set, "SucceededDaemonPod", message)
    });
    delete.push(pod.clone());
}

fn status(
    seen: &Observed,
    spec: &DaemonSetSpec,
    node_states: &[NodeState],
    hash: &str,
    plan: &mut Plan,
    now: Timestamp,
) {
    let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
    let mut status = DaemonSetStatus {
        observed_generation: seen.set.metadata.generation,
        ..seen.set.status.clone().unwrap_or_default()
    };
    let (mut desired, mut current, mut misplaced, mut ready, mut available, mut updated) = (0, 0, 0, 0, 0, 0);
    for state in node_states {
        let first = state.pods.first();
        desired += i32::from(state.should_run);
        misplaced += i32::from(!state.should_run && first.is_some());
        let Some(first) = first.filter(|_| state.should_run) else {
            continue;
        };
        current += 1;
        updated += i32::from(hash_of(first) == Some(hash));
        if pods::is_ready(first) {
            ready += 1;
            match pods::available_in_s(first, min_ready_s, now) {
                Some(0) => available += 1,
                Some(left) => plan.again_after(Duration::from_secs(left.unsigned_abs())),
                None => {}
            }
        }
    }
    let some = |number: i32| (number != 0).then_some(number);
    status.desired_number_scheduled = desired;
    status.current_number_scheduled = current;
    status.number_misscheduled = misplaced;
    status.number_ready = ready;
    status.updated_number_scheduled = some(updated);
    status.number_available = some(available);
    status.number_unavailable = some(desired - available);
    if seen.set.status.as_ref() != Some(&status) {
        let mut changed = seen.set.clone();
        changed.status = Some(status);
        plan.status = Some(Action::update_status(&changed));
    }
}

#[cfg(test)]
mod tests;
