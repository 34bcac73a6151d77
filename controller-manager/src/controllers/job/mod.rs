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

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Namespace;
use keelson_client::{Informer, Key};
use keelson_controller::{Action, Controller, Failure, Plan, Queue};
use keelson_rules::selector;
use serde_json::json;

use self::tally::Tally;
use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{owner, triggers};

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
    context.run(
        Arc::new(Jobs {
            jobs,
            pods,
            namespaces,
        }),
        queue,
        NAME,
        workers,
    );
}

fn selects(job: &Job, pod: &CachedPod) -> bool {
    let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|s| !selector::is_empty(s) && selector::matches(s, pod.labels()))
}

struct Jobs {
    jobs: Informer<Job>,
    pods: Informer<CachedPod>,
    namespaces: Informer<Namespace>,
}

impl Controller for Jobs {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plan(&self, key: &Key, now: Timestamp, _: Option<&Failure>) -> Plan {
        let Some(job) = self.jobs.get_key(key).filter(|job| is_managed_here(job)) else {
            return Plan::nothing();
        };
        let uid = job.metadata.uid.as_deref().unwrap_or_default();
        let namespace = self.namespaces.get("", &key.namespace);
        // A terminating namespace deletes pods before Jobs and admits no replacement that a pod could wait for.
        if job.metadata.deletion_timestamp.is_some()
            || namespace.is_some_and(|n| n.metadata.deletion_timestamp.is_some())
        {
            return untrack_all(&self.pods.by_index(owner::INDEX, uid));
        }
        let candidates = owner::candidates(&self.pods, &key.namespace, uid);
        let mut claimed = owner::claim(job.as_ref(), candidates, |pod| selects(&job, pod));
        if claimed.actions.is_empty() {
            return reconcile(&job, &claimed.owned, now);
        }
        for adoption in claimed.actions.iter_mut().filter(|action| action.guard.is_some()) {
            adoption.body["metadata"]["finalizers"] = json!([TRACKING]);
        }
        Plan::of(claimed.actions)
    }
}

fn is_managed_here(job: &Job) -> bool {
    let managed_by = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    managed_by.is_none_or(|name| name == "kubernetes.io/job-controller")
}

fn untrack_all(owned: &[Arc<CachedPod>]) -> Plan {
    let tracked = owned.iter().filter(|pod| pod::is_tracked(pod));
    Plan::of(tracked.take(BURST).map(|pod| pod::untrack(pod)).collect())
}

fn reconcile(job: &Job, owned: &[Arc<CachedPod>], now: Timestamp) -> Plan {
    let Some(spec) = job.spec.as_ref().filter(|_| finished(job).is_none()) else {
        return untrack_all(owned);
    };
    let mut status = job.status.clone().unwrap_or_default();
    let tally = Tally::new(spec, &status, owned);
    let outcome = progress::outcome(spec, &status, &tally, now);
    let releasable = tally.record(spec, outcome.as_ref(), &mut status);
    let mut plan = match &outcome {
        None => scale::step(job, spec, &tally, owned, now),
        Some(outcome) if outcome.is_stored => Plan::of(
            tally
                .active
                .iter()
                .take(BURST)
                .map(|pod| scale::delete(job, pod))
                .collect(),
        ),
        // Stopping pods could destroy the evidence for an outcome that is not stored yet.
        Some(_) => Plan::nothing(),
    };
    plan.actions
        .splice(0..0, releasable.into_iter().map(pod::untrack));
    let is_suspended = spec.suspend == Some(true);
    let event = match &outcome {
        Some(outcome) => progress::record_outcome(job, &mut status, outcome, tally.is_settled(), now),
        // The Job completes as soon as its active pods are deleted.
        None if is_suspended && progress::has_completions(spec, &tally) => None,
        None => progress::record_suspension(job, &mut status, is_suspended, now),
    };
    if outcome.is_none()
        && let Some(left_s) = progress::deadline_in_s(spec, &status, now)
    {
        plan.again_after(Duration::from_secs(left_s.max(1).unsigned_abs()));
    }
    if job.status.as_ref() != Some(&status) {
        let updated = Job {
            status: Some(status),
            ..job.clone()
        };
        plan.status = Some(Action {
            on_success: event,
            ..Action::update_status(&updated)
        });
    }
    plan
}

#[cfg(test)]
mod tests;
