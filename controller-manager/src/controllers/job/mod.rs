//! Job controller: runs pods to completion.
//!
//! `tally` counts finished pods, `progress` decides the Job's outcome with the help of `policy`, and `scale` creates and
//! deletes pods while there is no outcome yet. `orphans` releases pods that have lost their Job.

mod backoff;
mod indexes;
mod orphans;
mod pod;
mod policy;
mod progress;
mod scale;
mod tally;

pub use progress::finished;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::events::reference;
use keelson_client::{Informer, Key};
use keelson_controller::{Action, Failure, Goal, Plan, Planner, Queue, packed};
use keelson_rules::selector;
use parking_lot::Mutex;
use serde_json::json;

use self::backoff::Backoff;
use self::indexes::Indexes;
use self::tally::Tally;
use crate::clock::Now;
use crate::context::Context;
use crate::owner::{Claimed, Dependent};
use crate::pod_cache::CachedPod;
use crate::refusals::{self, Refusals};
use crate::{owner, pods, triggers};

const NAME: &str = "job-controller";
/// Finalizer of pods not yet counted.
pub const TRACKING: &str = "batch.kubernetes.io/job-tracking";
/// The most pods created or deleted per plan.
const BURST: usize = 500;

/// Starts the controller.
pub fn start(context: &Context) {
    let jobs = context.informer::<Job>();
    let pods = context.cached_pods();
    pods.add_index(owner::INDEX, owner::index);
    let queue = Queue::default();
    triggers::on_self(&jobs, &queue);
    triggers::on_owned(&pods, &queue, "Job");
    let all = jobs.clone();
    triggers::on_orphans(&pods, &queue, move |pod| {
        all.list_namespace(pod.identity.namespace.as_deref().unwrap_or_default())
            .into_iter()
            .filter(|job| selects(job, pod))
            .map(|job| Key::of(job.as_ref()))
            .collect()
    });
    let (namespaces, all) = (context.informer::<Namespace>(), jobs.clone());
    triggers::on_change(&namespaces, &queue, move |event| {
        let meta = &event.object().metadata;
        let terminating = meta.name.as_ref().filter(|_| meta.deletion_timestamp.is_some());
        terminating.map_or_else(Vec::new, |name| triggers::keys(&all.list_namespace(name)))
    });
    orphans::start(context, &jobs, &pods);
    let workers = context.config.concurrent.job_syncs;
    let controller = Jobs {
        jobs,
        pods,
        namespaces,
        backoffs: Mutex::default(),
    };
    context.run_planner(controller, queue, NAME, workers);
}

/// An empty selector keeps the Job's own pods, but adopts no orphans.
fn selects(job: &Job, pod: &CachedPod) -> bool {
    let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|s| match selector::is_empty(s) {
        true => owner::Dependent::controller(pod).is_some(),
        false => selector::matches(s, pod.labels()),
    })
}

struct Jobs {
    jobs: Informer<Job>,
    pods: Informer<CachedPod>,
    namespaces: Informer<Namespace>,
    /// One entry for each unfinished Job.
    backoffs: Mutex<HashMap<Key, Backoff>>,
}

impl Planner for Jobs {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plans(&self, key: &Key, now: Now, failures: &[Failure]) -> Vec<Plan> {
        let earlier = self.backoffs.lock().remove(key);
        let Some(job) = self.jobs.get_key(key).filter(|job| is_managed_here(job)) else {
            return Vec::new();
        };
        let uid = job.metadata.uid.as_deref().unwrap_or_default();
        let namespace = self.namespaces.get("", &key.namespace);
        // A terminating namespace deletes pods before Jobs and admits no replacement that a pod could wait for.
        if namespace.is_some_and(|n| n.metadata.deletion_timestamp.is_some()) {
            return vec![untrack_all(&self.pods.by_index(owner::INDEX, uid))];
        }
        let claimed = claim(&job, owner::candidates(&self.pods, &key.namespace, uid));
        let mut backoff = Backoff::of(uid, earlier);
        let refusals = Refusals::new(failures, now.wall);
        let plans = owner::after_claims(vec![claimed.plan], refusals, || {
            reconcile(&job, &claimed.owned, &mut backoff, refusals, now.wall)
        });
        if finished(&job).is_none() {
            self.backoffs.lock().insert(key.clone(), backoff);
        }
        plans
    }

    fn goal(&self, key: &Key) -> Option<Goal> {
        let job = self.jobs.get_key(key)?;
        let status = job.status.as_ref();
        let succeeded = status.and_then(|status| status.succeeded).unwrap_or(0);
        let failed_indexes = Indexes::parse(
            status.and_then(|status| status.failed_indexes.as_deref()),
            i32::MAX,
        );
        let progress =
            job.metadata.generation.unwrap_or(0) + i64::from(succeeded) + i64::from(failed_indexes.count());
        pods::goal(reference(job.as_ref()), Some(progress), &self.pods, |pod| {
            (pods::is_active(pod) || pods::phase(pod) == "Succeeded") && selects(&job, pod)
        })
    }
}

/// A finished or deleted Job neither adopts nor releases pods, but has to remove the finalizers of all its own.
fn claim(job: &Job, candidates: Vec<Arc<CachedPod>>) -> Claimed<CachedPod> {
    let is_over = finished(job).is_some() || job.metadata.deletion_timestamp.is_some();
    let belongs = |pod: &CachedPod| {
        if is_over {
            pod.controller().is_some()
        } else {
            selects(job, pod)
        }
    };
    let mut claimed = owner::claim(job, candidates, belongs);
    for adoption in claimed
        .plan
        .actions
        .iter_mut()
        .filter(|action| action.guard.is_some())
    {
        adoption.body["metadata"]["finalizers"] = json!([TRACKING]);
    }
    claimed
}

fn is_managed_here(job: &Job) -> bool {
    let managed_by = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    managed_by.is_none_or(|name| name == "kubernetes.io/job-controller")
}

fn untrack_all(owned: &[Arc<CachedPod>]) -> Plan {
    let tracked = owned.iter().filter(|pod| pod::is_tracked(pod));
    refusals::all_patches(tracked.take(BURST).map(|pod| pod::untrack(pod)))
}

fn reconcile(
    job: &Job,
    owned: &[Arc<CachedPod>],
    backoff: &mut Backoff,
    refusals: Refusals,
    now: Timestamp,
) -> Vec<Plan> {
    let Some(spec) = job.spec.as_ref().filter(|_| finished(job).is_none()) else {
        return vec![untrack_all(owned)];
    };
    let is_deleted = job.metadata.deletion_timestamp.is_some();
    let mut status = job.status.clone().unwrap_or_default();
    let is_suspended = spec.suspend == Some(true);
    if !is_suspended {
        status.start_time.get_or_insert(Time(now));
    }
    let tally = Tally::new(spec, &status, owned);
    let outcome = progress::outcome(spec, &status, &tally, now);
    let releasable = tally.record(spec, outcome.as_ref(), is_deleted, &mut status);
    backoff.observe(spec, owned);
    // The counts of a deleted Job are not worth holding up its deletion for.
    let mut plans = vec![if is_deleted && refusals.any() {
        untrack_all(owned)
    } else {
        refusals::all_patches(releasable.into_iter().map(pod::untrack))
    }];
    match &outcome {
        None if is_deleted => {}
        None => plans.extend(scale::step(job, spec, &tally, backoff.delay(now), refusals, now)),
        // Stopping pods could destroy the evidence for an outcome that is not stored yet. A failed Job does not wait for
        // a status that is refused.
        Some(outcome) if outcome.is_stored || (!outcome.is_success && refusals.any()) => {
            let active = tally.active.iter().take(BURST);
            plans.push(Plan::of(active.map(|pod| scale::delete(job, pod)).collect()));
        }
        Some(_) => {}
    }
    let mut plan = Plan::nothing();
    let event = match &outcome {
        Some(outcome) => progress::record_outcome(job, &mut status, outcome, tally.is_settled(), now),
        // The Job completes as soon as its active pods are deleted, unless that is refused.
        None if is_suspended && progress::has_completions(spec, &tally) && !refusals.any() => None,
        None if is_deleted => None,
        None => progress::record_suspension(job, &mut status, is_suspended, now),
    };
    if outcome.is_none()
        && let Some(left_s) = progress::deadline_in_s(spec, &status, now)
    {
        plan.again_after(Duration::from_secs(left_s.max(1).unsigned_abs()));
    }
    if job.status.as_ref() != Some(&status) {
        plan.status = Some(Action {
            on_success: event,
            ..packed::replace_status(job, &status)
        });
    }
    plans.push(plan);
    plans
}

#[cfg(test)]
mod tests;
