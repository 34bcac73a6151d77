//! StatefulSet controller: pods with stable names, storage and order.
//!
//! `walk` visits the ordinals: it creates missing pods, replaces failed ones, deletes surplus ones and rolls out updates from
//! the highest ordinal down. `identity` builds an ordinal's pod and claims; `retention` decides who owns the claims.

mod identity;
mod retention;
mod walk;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetSpec, StatefulSetStatus};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PodTemplateSpec};
use keelson_client::events::reference;
use keelson_client::{Informer, Key};
use keelson_controller::{Action, Failure, Goal, Note, Plan, Planner, Queue, Verb, packed};
use keelson_rules::field::Field;
use keelson_rules::selector;

use crate::clock::Now;
use crate::context::Context;
use crate::history::{self, HASH_LABEL};
use crate::owner::Dependent;
use crate::pod_cache::CachedPod;
use crate::refusals::Refusals;
use crate::{owner, pods, triggers};

const NAME: &str = "statefulset-controller";
/// The index of sets by the names of their claims, without the ordinal.
const BY_CLAIM: &str = "claim";

/// Starts the controller.
pub fn start(context: &Context) {
    let sets = context.informer::<StatefulSet>();
    let pods = context.cached_pods();
    let revisions = context.informer::<ControllerRevision>();
    let claims = context.informer::<PersistentVolumeClaim>();
    pods.add_index(owner::INDEX, owner::index);
    revisions.add_index(owner::INDEX, owner::index);
    let queue = Queue::default();
    triggers::on_self(&sets, &queue);
    triggers::on_owned(&pods, &queue, "StatefulSet");
    triggers::on_owned(&revisions, &queue, "StatefulSet");
    let all = sets.clone();
    triggers::on_orphans(&pods, &queue, move |pod| adopters(&all, pod));
    let all = sets.clone();
    triggers::on_orphans(&revisions, &queue, move |revision| adopters(&all, revision));
    sets.add_index(BY_CLAIM, identity::claim_prefixes);
    let all = sets.clone();
    triggers::on_change(&claims, &queue, move |event| {
        let claim = Key::of(event.object().as_ref()).to_string();
        let prefix = claim.rsplit_once('-').map_or("", |(prefix, _)| prefix);
        triggers::keys(&all.by_index(BY_CLAIM, prefix))
    });
    // An ordinal may be waiting for a pod that has its name and another owner.
    triggers::on_change(&pods, &queue, |event| {
        let (before, None) = triggers::before_and_after(event) else {
            return None;
        };
        let pod = Key::of(before?.as_ref());
        Some(Key::new(&pod.namespace, pod.name.rsplit_once('-')?.0))
    });
    let workers = context.config.concurrent.statefulset_syncs;
    let controller = Sets {
        sets,
        pods,
        revisions,
        claims,
    };
    context.run_planner(controller, queue, NAME, workers);
}

fn adopters(sets: &Informer<StatefulSet>, orphan: &impl Dependent) -> Vec<Key> {
    let mut sets = sets.list_namespace(orphan.metadata().namespace.as_deref().unwrap_or_default());
    sets.retain(|set| selects(set, orphan.labels()));
    triggers::keys(&sets)
}

fn selects(set: &StatefulSet, labels: Option<&selector::Labels>) -> bool {
    let selector = set.spec.as_option().map(|spec| &spec.selector);
    selector.is_some_and(|s| !selector::is_empty(s) && selector::matches(s, labels))
}

struct Sets {
    sets: Informer<StatefulSet>,
    pods: Informer<CachedPod>,
    revisions: Informer<ControllerRevision>,
    claims: Informer<PersistentVolumeClaim>,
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
        let pods = owner::claim(set.as_ref(), candidates, |pod| {
            selects(&set, pod.labels()) && identity::ordinal(&set, pod).is_some()
        });
        let candidates = owner::candidates(&self.revisions, &key.namespace, uid);
        let revisions = owner::claim(set.as_ref(), candidates, |r| {
            selects(&set, r.metadata.labels.as_ref())
        });
        let seen = Observed {
            set: &set,
            pods: &pods.owned,
            revisions: &revisions.owned,
            any_revision: &|name| self.revisions.get(&key.namespace, name),
            claim: &|name| self.claims.get(&key.namespace, name),
            any_pod: &|name| self.pods.get(&key.namespace, name),
            refusals: Refusals::new(failures, now.wall),
        };
        owner::after_claims(vec![pods.plan, revisions.plan], seen.refusals, || {
            reconcile(&seen, now.wall)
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
    set: &'a StatefulSet,
    pods: &'a [Arc<CachedPod>],
    revisions: &'a [Arc<ControllerRevision>],
    /// The revision of this name, whoever owns it.
    any_revision: &'a dyn Fn(&str) -> Option<Arc<ControllerRevision>>,
    claim: &'a dyn Fn(&str) -> Option<Arc<PersistentVolumeClaim>>,
    /// The pod of this name, whoever owns it.
    any_pod: &'a dyn Fn(&str) -> Option<Arc<CachedPod>>,
    refusals: Refusals<'a>,
}

/// The current and update revisions.
struct Revisions {
    current: String,
    update: String,
    /// The template of the current revision.
    current_template: PodTemplateSpec,
}

fn reconcile(seen: &Observed, now: Timestamp) -> Vec<Plan> {
    let set = seen.set;
    let Some(spec) = set.spec.as_option() else {
        return Vec::new();
    };
    if set.metadata.deletion_timestamp.is_some() {
        return vec![status_while_deleted(seen, spec, now)];
    }
    // If the observed revision was deleted, an older one must not pass for it with fewer API defaults.
    let has_revision = |status: &&StatefulSetStatus| {
        (seen.revisions.iter()).any(|revision| revision.metadata.name == status.update_revision)
    };
    let observed = set.status.as_ref().filter(has_revision);
    let owner = history::Owner {
        meta: &set.metadata,
        reference: owner::reference(set),
        collisions: set.status.as_ref().and_then(|s| s.collision_count),
        observed_generation: observed.and_then(|s| s.observed_generation),
    };
    let count_collision = || {
        let mut updated = set.clone();
        updated.status.get_or_insert_default().collision_count =
            Some(owner.collisions.unwrap_or(0).saturating_add(1));
        packed::update_status(&updated)
    };
    let current = history::current(&owner, &spec.template, seen.revisions, seen.any_revision);
    current.plans(seen.refusals, count_collision, |update| {
        let revisions = revisions(seen, spec, update);
        let mut plans = walk::step(seen, spec, &revisions, now);
        plans.push(plan_status(seen, spec, &revisions, &plans, now));
        plans.push(limit_history(seen, spec, &revisions));
        plans
    })
}

fn limit_history(seen: &Observed, spec: &StatefulSetSpec, revisions: &Revisions) -> Plan {
    let mut keep: Vec<&str> = seen.pods.iter().filter_map(|pod| revision_of(pod)).collect();
    keep.extend([revisions.current.as_str(), &revisions.update]);
    Plan::of(history::cleanup(
        seen.revisions,
        &HashSet::new(),
        &keep,
        spec.revision_history_limit,
    ))
}

/// The revisions may be deleted already, so their names are taken from the status.
fn status_while_deleted(seen: &Observed, spec: &StatefulSetSpec, now: Timestamp) -> Plan {
    let recorded = seen.set.status.clone().unwrap_or_default();
    let revisions = Revisions {
        current: recorded.current_revision.unwrap_or_default(),
        update: recorded.update_revision.unwrap_or_default(),
        current_template: PodTemplateSpec::default(),
    };
    plan_status(seen, spec, &revisions, &[], now)
}

fn revisions(seen: &Observed, spec: &StatefulSetSpec, update: &ControllerRevision) -> Revisions {
    let update_name = update.metadata.name.clone().unwrap_or_default();
    let recorded = seen.set.status.as_ref().and_then(|s| s.current_revision.clone());
    let current = seen
        .revisions
        .iter()
        .find(|r| r.metadata.name == recorded && recorded.is_some());
    let template = current.and_then(|revision| {
        let data = history::data(revision)?.get("spec")?.get("template")?.clone();
        serde_json::from_value(data).ok()
    });
    Revisions {
        current: current
            .and_then(|r| r.metadata.name.clone())
            .unwrap_or_else(|| update_name.clone()),
        update: update_name,
        current_template: template.unwrap_or_else(|| spec.template.clone()),
    }
}

/// The name of a pod's revision.
fn revision_of(pod: &CachedPod) -> Option<&str> {
    pod.labels()?.get(HASH_LABEL).map(String::as_str)
}

/// The pods of a revision that are not terminating.
fn live_pods<'a>(pods: &'a [Arc<CachedPod>], revision: &'a str) -> impl Iterator<Item = &'a Arc<CachedPod>> {
    pods.iter()
        .filter(move |pod| !is_terminating(pod) && revision_of(pod) == Some(revision))
}

fn is_running_and_ready(pod: &CachedPod) -> bool {
    pods::phase(pod) == "Running" && pods::is_ready(pod)
}

fn is_terminating(pod: &CachedPod) -> bool {
    pod.identity.deletion_timestamp.is_some()
}

fn wanted(spec: &StatefulSetSpec) -> i32 {
    spec.replicas.unwrap_or(1)
}

fn ordinals(spec: &StatefulSetSpec) -> std::ops::Range<i32> {
    let start = spec.ordinals.as_ref().and_then(|o| o.start).unwrap_or(0);
    start..start.saturating_add(wanted(spec))
}

fn partition(spec: &StatefulSetSpec) -> i32 {
    let rolling = spec
        .update_strategy
        .as_ref()
        .and_then(|s| s.rolling_update.as_ref());
    rolling.and_then(|r| r.partition).unwrap_or(0)
}

fn is_on_delete(spec: &StatefulSetSpec) -> bool {
    let strategy = spec.update_strategy.as_ref().and_then(|s| s.type_.as_deref());
    strategy == Some("OnDelete")
}

/// The status after the plans in `earlier`.
fn plan_status(
    seen: &Observed,
    spec: &StatefulSetSpec,
    revisions: &Revisions,
    earlier: &[Plan],
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::nothing();
    let set = seen.set;
    let before = set.status.clone().unwrap_or_default();
    let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
    // Without a partition, the stored count decides a new pod's revision, and a deleted pod may never be seen terminating.
    let actions = earlier.iter().flat_map(|plan| &plan.actions);
    let deleted: HashSet<_> = actions
        .filter(|a| a.verb == Verb::Delete)
        .map(|a| &a.uid)
        .collect();
    let is_replaced = |pod: &CachedPod| {
        let is_deleted = pod.identity.uid.as_ref().is_some_and(|uid| deleted.contains(uid));
        is_deleted && revision_of(pod) != Some(revisions.update.as_str())
    };
    let [current, updated] = [&revisions.current, &revisions.update]
        .map(|name| live_pods(seen.pods, name).filter(|pod| !is_replaced(pod)).count() as i32);
    let ready: Vec<&Arc<CachedPod>> = seen.pods.iter().filter(|pod| is_running_and_ready(pod)).collect();
    let mut available = 0;
    for pod in &ready {
        match pods::available_in_s(pod, min_ready_s, now) {
            Some(0) => available += 1,
            Some(left) => plan.again_after(Duration::from_secs(left.unsigned_abs())),
            None => {}
        }
    }
    let mut status = StatefulSetStatus {
        observed_generation: set.metadata.generation,
        replicas: seen.pods.len() as i32,
        ready_replicas: some(ready.len() as i32),
        available_replicas: Some(available),
        current_replicas: some(current),
        updated_replicas: some(updated),
        current_revision: Some(revisions.current.clone()),
        update_revision: Some(revisions.update.clone()),
        collision_count: before.collision_count.or(Some(0)),
        conditions: before.conditions,
    };
    let all = Some(status.replicas);
    let finished = status.updated_replicas.or(Some(0)) == all
        && status.ready_replicas.or(Some(0)) == all
        && status.replicas == wanted(spec);
    if finished {
        status.current_replicas = status.updated_replicas;
        status.current_revision.clone_from(&status.update_revision);
    }
    if set.status.as_ref() != Some(&status) {
        plan.status = Some(packed::replace_status(set, &status));
    }
    plan
}

fn some(number: i32) -> Option<i32> {
    (number != 0).then_some(number)
}

/// Adds the events for a write to a pod or claim.
fn with_events(set: &StatefulSet, action: Action, verb: &'static str, what: &str) -> Action {
    let (success, failure) = match verb {
        "create" => ("SuccessfulCreate", "FailedCreate"),
        "delete" => ("SuccessfulDelete", "FailedDelete"),
        _ => ("SuccessfulUpdate", "FailedUpdate"),
    };
    let name = set.metadata.name.as_deref().unwrap_or_default();
    let result = if what.starts_with("Claim ") {
        "success"
    } else {
        "successful"
    };
    action
        .on_success(Note::normal(
            set,
            success,
            format!("{verb} {what} in StatefulSet {name} {result}"),
        ))
        .on_failure(Note::warning(
            set,
            failure,
            format!("{verb} {what} in StatefulSet {name} failed error: {{error}}"),
        ))
}

#[cfg(test)]
mod tests;
