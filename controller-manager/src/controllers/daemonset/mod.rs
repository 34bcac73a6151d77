//! DaemonSet controller: one pod on each node that fits.
//!
//! `placement` decides which nodes fit and how a pod is bound to its node (by node affinity, so that the scheduler
//! still places it); `revisions` tells which pods are up to date, and `rollout` which are replaced next. Deletions,
//! creations, history and status fail independently.

mod backoff;
mod placement;
mod revisions;
mod rollout;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::Node;
use keelson_client::events::reference;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Action, Failure, Goal, Note, Plan, Planner, Queue, packed};
use keelson_rules::field::Field;
use keelson_rules::selector;
use parking_lot::Mutex;

use self::backoff::Backoff;
use self::revisions::Latest;
use crate::clock::Now;
use crate::context::Context;
use crate::owner::Dependent;
use crate::pod_cache::CachedPod;
use crate::refusals::Refusals;
use crate::{history, owner, pods, triggers};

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
    triggers::on_orphans(&pods, &queue, move |pod| adopters(&all, pod));
    let all = sets.clone();
    triggers::on_orphans(&revisions, &queue, move |revision| adopters(&all, revision));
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

fn adopters(sets: &Informer<DaemonSet>, orphan: &impl Dependent) -> Vec<Key> {
    let mut sets = sets.list_namespace(orphan.metadata().namespace.as_deref().unwrap_or_default());
    sets.retain(|set| selects(set, orphan.labels()));
    triggers::keys(&sets)
}

fn selects(set: &DaemonSet, labels: Option<&selector::Labels>) -> bool {
    let selector = set.spec.as_option().map(|spec| &spec.selector);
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

    fn plans(&self, key: &Key, now: Now, failures: &[Failure]) -> Vec<Plan> {
        let Some(set) = self.sets.get_key(key) else {
            return Vec::new();
        };
        let uid = set.metadata.uid.as_deref().unwrap_or_default();
        let candidates = owner::candidates(&self.pods, &key.namespace, uid);
        let pods = owner::claim(set.as_ref(), candidates, |pod| selects(&set, pod.labels()));
        let candidates = owner::candidates(&self.revisions, &key.namespace, uid);
        let revisions = owner::claim(set.as_ref(), candidates, |r| {
            selects(&set, r.metadata.labels.as_ref())
        });
        let seen = Observed {
            set: &set,
            pods: &pods.owned,
            nodes: &self.nodes.list(),
            revisions: &revisions.owned,
            any_revision: &|name| self.revisions.get(&key.namespace, name),
            backoff: &self.backoff,
            refusals: Refusals::new(failures, now.wall),
        };
        owner::after_claims(vec![pods.plan, revisions.plan], seen.refusals, || {
            reconcile(&seen, now)
        })
    }

    fn goal(&self, key: &Key) -> Option<Goal> {
        let set = self.sets.get_key(key)?;
        let (owner, generation) = (reference(set.as_ref()), set.metadata.generation);
        let is_useful = |pod: &CachedPod| pods::is_active(pod) && selects(&set, pod.labels());
        history::goal(
            &owner,
            generation,
            &set.spec.as_option()?.template,
            &self.revisions,
        )
        .or_else(|| pods::goal(owner, generation, &self.pods, is_useful))
    }
}

/// The input of a reconcile.
struct Observed<'a> {
    set: &'a DaemonSet,
    pods: &'a [Arc<CachedPod>],
    nodes: &'a [Arc<Node>],
    revisions: &'a [Arc<ControllerRevision>],
    /// The revision of this name, whoever owns it.
    any_revision: &'a dyn Fn(&str) -> Option<Arc<ControllerRevision>>,
    backoff: &'a Mutex<Backoff>,
    refusals: Refusals<'a>,
}

/// A node, whether the DaemonSet should run there, and its pods there.
struct NodeState {
    node: String,
    should_run: bool,
    should_continue: bool,
    /// Oldest first.
    pods: Vec<Arc<CachedPod>>,
}

fn reconcile(seen: &Observed, now: Now) -> Vec<Plan> {
    let set = seen.set;
    let Some(spec) = set.spec.as_option() else {
        return Vec::new();
    };
    if selector::is_empty(&spec.selector) {
        let message = "This daemon set is selecting all pods. A non-empty selector is required.";
        let mut plan = Plan::nothing();
        plan.note(Note::warning(set, "SelectingAll", message));
        return vec![plan];
    }
    if set.metadata.deletion_timestamp.is_some() {
        return Vec::new();
    }
    let owner = history::Owner {
        meta: &set.metadata,
        reference: owner::reference(set),
        collisions: set.status.as_ref().and_then(|s| s.collision_count),
        observed_generation: set.status.as_ref().and_then(|s| s.observed_generation),
    };
    let count_collision = || {
        let mut updated = set.clone();
        updated.status.get_or_insert_default().collision_count =
            Some(owner.collisions.unwrap_or(0).saturating_add(1));
        packed::update_status(&updated)
    };
    let current = history::current(&owner, &spec.template, seen.revisions, seen.any_revision);
    current.plans(seen.refusals, count_collision, |revision| {
        let latest = Latest::new(seen, revision);
        let node_states = node_states(seen, spec);
        let mut plans = plan_pods(seen, spec, &node_states, &latest, now);
        plans.extend([
            latest.merge_duplicates(seen.pods),
            latest.limit_history(seen, spec),
            plan_status(seen, spec, &node_states, &latest, now.wall),
        ]);
        plans
    })
}

/// Deletes and creates pods, so that each node has the right ones, and takes a step of the rolling update.
fn plan_pods(
    seen: &Observed,
    spec: &DaemonSetSpec,
    node_states: &[NodeState],
    latest: &Latest,
    now: Now,
) -> Vec<Plan> {
    let (set, refusals) = (seen.set, seen.refusals);
    let mut deletions = Plan::nothing();
    let (mut create, mut delete) = manage(seen, node_states, latest, &mut deletions, now.monotonic);
    // While a pod cannot be created, only a surge goes on: any other update could delete pods that get no replacement.
    let goes_on = refusals.any() && (create.is_empty() || rollout::surges(spec));
    if goes_on || (create.is_empty() && delete.is_empty()) {
        let (surge, outdated) = rollout::step(spec, node_states, latest, refusals, now.wall);
        create.extend(surge);
        delete.extend(outdated);
    }
    delete.extend(unscheduled_without_node(seen));
    let (mut pods, mut nodes) = (HashSet::new(), HashSet::new());
    delete.retain(|pod| pods.insert(pod.identity.name.clone()));
    create.retain(|node| nodes.insert(node.clone()));
    refusals.rotate(&mut delete);
    refusals.rotate(&mut create);
    deletions.actions.extend(delete.iter().take(BURST).map(|pod| {
        Action::delete(pod.as_ref())
            .on_success(Note::normal(set, "SuccessfulDelete", "Deleted pod: {name}"))
            .on_failure(Note::warning(set, "FailedDelete", "Error deleting: {error}"))
    }));
    create.truncate(BURST);
    let mut plans = vec![deletions];
    plans.extend(refusals.separate_within_budget(&create, |node| {
        packed::create(&placement::pod_for(set, spec, node, latest.hash()))
            .on_success(Note::normal(set, "SuccessfulCreate", "Created pod: {name}"))
            .on_failure(Note::warning(set, "FailedCreate", "Error creating: {error}"))
    }));
    plans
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
            // An orphan whose adoption was refused must not displace an owned pod.
            pod.controller().is_none(),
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
    latest: &Latest,
    plan: &mut Plan,
    now: Instant,
) -> (Vec<String>, Vec<Arc<CachedPod>>) {
    let (mut create, mut delete) = (Vec::new(), Vec::new());
    seen.backoff.lock().expire(now);
    let surges = seen.set.spec.as_option().is_some_and(rollout::surges);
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
            let (new, old): (Vec<_>, Vec<_>) = running
                .into_iter()
                .partition(|pod| surges && latest.includes(pod));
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

fn plan_status(
    seen: &Observed,
    spec: &DaemonSetSpec,
    node_states: &[NodeState],
    latest: &Latest,
    now: Timestamp,
) -> Plan {
    let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
    let mut plan = Plan::nothing();
    // The rolling update also waits for pods that the status does not count, such as those of a surge.
    let waits_s = seen
        .pods
        .iter()
        .filter_map(|pod| pods::available_in_s(pod, min_ready_s, now));
    if let Some(left_s) = waits_s.filter(|left_s| *left_s > 0).min() {
        plan.again_after(Duration::from_secs(left_s.unsigned_abs()));
    }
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
        updated += i32::from(latest.includes(first));
        ready += i32::from(pods::is_ready(first));
        available += i32::from(pods::is_available(first, min_ready_s, now));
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
        plan.status = Some(packed::replace_status(seen.set, &status));
    }
    plan
}

#[cfg(test)]
mod tests;
