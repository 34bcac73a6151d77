//! Deployment controller: rolls ReplicaSets from one pod template to the next.
//!
//! Each plan takes one step of upstream's `syncDeployment`, in its order: revision bookkeeping and the new
//! ReplicaSet, then scaling (proportional when the Deployment itself was scaled or is paused), then the strategy's
//! step, then history cleanup and status. After the step's writes show in the cache the next plan is made.
//!
//! Files: `find` (which ReplicaSet is the new one, its name and annotations), `create` (making it), `scale`, `strategy`,
//! `status`. Left out: the `deprecated.deployment.rollback.to` annotation of extensions/v1beta1; kubectl's undo writes the template.

mod create;
mod find;
mod scale;
mod status;
mod strategy;

use std::collections::HashSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, ReplicaSet};
use keelson_client::events::reference;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Failure, Goal, Note, Plan, Planner, Queue, packed};
use keelson_rules::field::Field;
use keelson_rules::selector;

use crate::clock::Now;
use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::refusals::Refusals;
use crate::{owner, pods, triggers};

const NAME: &str = "deployment-controller";

/// Starts the controller.
pub fn start(context: &Context) {
    let deployments = context.informer::<Deployment>();
    let sets = context.informer::<ReplicaSet>();
    let pods = context.cached_pods();
    sets.add_index(owner::INDEX, owner::index);
    pods.add_index(owner::INDEX, owner::index);
    let queue = Queue::default();
    triggers::on_self(&deployments, &queue);
    triggers::on_owned(&sets, &queue, "Deployment");
    let all = deployments.clone();
    triggers::on_orphans(&sets, &queue, move |set| {
        all.list_namespace(set.metadata.namespace.as_deref().unwrap_or_default())
            .into_iter()
            .filter(|deployment| selects(deployment, set))
            .map(|deployment| Key::of(deployment.as_ref()))
            .collect()
    });
    on_last_pod_gone(&deployments, &sets, &pods, &queue);
    let workers = context.config.concurrent.deployment_syncs;
    let controller = Deployments {
        deployments,
        sets,
        pods,
    };
    context.run_planner(controller, queue, NAME, workers);
}

/// Resumes a Recreate rollout when an old pod has finished or is deleted.
fn on_last_pod_gone(
    deployments: &Informer<Deployment>,
    sets: &Informer<ReplicaSet>,
    pods: &Informer<CachedPod>,
    queue: &Queue<Key>,
) {
    let (deployments, sets, queue) = (deployments.clone(), sets.clone(), queue.clone());
    pods.on(move |event| {
        let gone = match event {
            Event::Deleted(pod) => pod,
            Event::Modified { new, .. } if pods::is_finished(new) => new,
            _ => return,
        };
        let Some(set) = triggers::owner_key(gone.as_ref(), "ReplicaSet").and_then(|k| sets.get_key(&k))
        else {
            return;
        };
        let key = triggers::owner_key(set.as_ref(), "Deployment");
        let deployment = key.as_ref().and_then(|key| deployments.get_key(key));
        if deployment.is_some_and(|d| strategy::is_recreate(&d))
            && let Some(key) = key
        {
            queue.add(key);
        }
    });
}

struct Deployments {
    deployments: Informer<Deployment>,
    sets: Informer<ReplicaSet>,
    pods: Informer<CachedPod>,
}

impl Planner for Deployments {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plans(&self, key: &Key, now: Now, failures: &[Failure]) -> Vec<Plan> {
        let Some(deployment) = self.deployments.get_key(key) else {
            return Vec::new();
        };
        let uid = deployment.metadata.uid.as_deref().unwrap_or_default();
        let candidates = owner::candidates(&self.sets, &key.namespace, uid);
        let claimed = owner::claim(deployment.as_ref(), candidates, |set| selects(&deployment, set));
        let hash = find::template_hash(&deployment);
        let name = find::new_set_name(&deployment, &hash);
        let seen = Observed {
            deployment: &deployment,
            sets: &claimed.owned,
            hash,
            name_taken: self.sets.get(&key.namespace, &name).is_some(),
            old_pods: &|set| {
                let uid = set.metadata.uid.as_deref().unwrap_or_default();
                self.pods
                    .by_index(owner::INDEX, uid)
                    .iter()
                    .any(|pod| !pods::is_finished(pod))
            },
            awaits_claims: !claimed.plan.actions.is_empty(),
            failures,
        };
        let refusals = Refusals::new(failures, now.wall);
        owner::after_claims(vec![claimed.plan], refusals, || reconcile(&seen, now.wall))
    }

    fn goal(&self, key: &Key) -> Option<Goal> {
        let deployment = self.deployments.get_key(key)?;
        // A ReplicaSet is created only if none has the template, so none of the earlier ones is useful.
        let (owner, generation) = (reference(deployment.as_ref()), deployment.metadata.generation?);
        Some(Goal::new(owner, "ReplicaSet", generation, HashSet::new()))
    }
}

fn selects(deployment: &Deployment, set: &ReplicaSet) -> bool {
    let selector = deployment.spec.as_option().map(|spec| &spec.selector);
    selector.is_some_and(|s| !selector::is_empty(s) && selector::matches(s, set.metadata.labels.as_ref()))
}

/// The input of a reconcile.
struct Observed<'a> {
    deployment: &'a Deployment,
    /// The ReplicaSets it owns.
    sets: &'a [Arc<ReplicaSet>],
    /// pod-template-hash of the current template and collision count.
    hash: String,
    /// Whether the new ReplicaSet's name is already in use.
    name_taken: bool,
    /// Whether a ReplicaSet still has pods that run or may run.
    old_pods: &'a dyn Fn(&ReplicaSet) -> bool,
    /// A ReplicaSet has yet to be adopted or released.
    awaits_claims: bool,
    failures: &'a [Failure],
}

/// A Deployment's new and old ReplicaSets.
struct Sets {
    new: Option<Arc<ReplicaSet>>,
    /// All others, oldest first.
    old: Vec<Arc<ReplicaSet>>,
}

impl Sets {
    fn all(&self) -> Vec<Arc<ReplicaSet>> {
        self.old.iter().chain(&self.new).cloned().collect()
    }
}

fn reconcile(seen: &Observed, now: Timestamp) -> Vec<Plan> {
    let deployment = seen.deployment;
    let Some(spec) = deployment.spec.as_option() else {
        return Vec::new();
    };
    if selector::is_empty(&spec.selector) {
        return vec![selects_all(deployment)];
    }
    let sets = find::split_new_and_old(deployment, seen.sets);
    if deployment.metadata.deletion_timestamp.is_some() {
        return vec![status::plan_status(deployment, &sets, now)];
    }
    let bookkeeping = match status::paused_condition(deployment, now) {
        Some(update) => Some(Plan::of(vec![packed::update_status(&update)])),
        None => create::plan_revision_update(deployment, &sets, now),
    };
    let mut writes = bookkeeping.iter().flat_map(|plan| &plan.actions);
    // If such a write is refused, a rollout could scale down the serving pods and fail to replace them.
    let awaits_sets = seen.awaits_claims || writes.any(|action| action.target.kind == "ReplicaSet");
    Refusals::new(seen.failures, now).after(Vec::from_iter(bookkeeping), || {
        let paused = spec.paused == Some(true);
        if paused || scale::is_scaling_event(deployment, seen.sets) {
            vec![sync(deployment, &sets, paused, now)]
        } else if awaits_sets {
            vec![status::plan_status(deployment, &sets, now)]
        } else if strategy::is_recreate(deployment) {
            strategy::recreate(seen, &sets, now)
        } else {
            strategy::rolling_update(seen, &sets, now)
        }
    })
}

/// Handles a scaled or paused Deployment: existing ReplicaSets are scaled proportionally, and none is created.
fn sync(deployment: &Deployment, sets: &Sets, paused: bool, now: Timestamp) -> Plan {
    let mut plan = status::plan_status(deployment, sets, now);
    // These share a plan, because each share assumes that the others are applied.
    plan.actions = scale::proportionally(deployment, sets);
    if paused && plan.actions.is_empty() {
        plan.actions = strategy::cleanup(deployment, &sets.old);
    }
    plan
}

fn selects_all(deployment: &Deployment) -> Plan {
    let message = "This deployment is selecting all pods. A non-empty selector is required.";
    let mut plan = Plan::nothing();
    let observed = deployment.status.as_ref().and_then(|s| s.observed_generation);
    if observed < deployment.metadata.generation {
        plan.note(Note::warning(deployment, "SelectingAll", message));
        let mut updated = deployment.clone();
        updated.status.get_or_insert_default().observed_generation = deployment.metadata.generation;
        plan.status = Some(packed::update_status(&updated));
    }
    plan
}

fn spec_of(deployment: &Deployment) -> &DeploymentSpec {
    deployment
        .spec
        .as_option()
        .expect("reconcile returns early for a deployment without a spec")
}

fn wanted(deployment: &Deployment) -> i32 {
    spec_of(deployment).replicas.unwrap_or(1)
}

/// `spec.replicas` of a ReplicaSet.
fn size(set: &ReplicaSet) -> i32 {
    set.spec.as_option().and_then(|spec| spec.replicas).unwrap_or(1)
}

fn total_size(sets: &[Arc<ReplicaSet>]) -> i32 {
    sets.iter().map(|set| size(set)).fold(0, i32::saturating_add)
}

fn available(set: &ReplicaSet) -> i32 {
    set.status
        .as_ref()
        .and_then(|s| s.available_replicas)
        .unwrap_or(0)
}

fn name_of(set: &ReplicaSet) -> &str {
    set.metadata.name.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests;
