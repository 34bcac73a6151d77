//! Creates and deletes pods until an unfinished Job has as many as it should.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::Pod;
use keelson_controller::{Action, Budget, Note, Plan, packed};

use super::pod::{self, Failures, index_of, is_indexed, is_tracked};
use super::tally::Tally;
use super::{BURST, backoff, policy};
use crate::pod_cache::CachedPod;
use crate::pods;
use crate::refusals::{self, Refusals};

/// `delay` is the remaining backoff of the whole Job.
pub(super) fn step(
    job: &Job,
    spec: &JobSpec,
    tally: &Tally,
    delay: Option<Duration>,
    refusals: Refusals,
    now: Timestamp,
) -> Vec<Plan> {
    let wanted = wanted(spec, tally);
    let mut plans = stop(job, &surplus(spec, &tally.active, wanted));
    // Surplus pods keep their places until they are deleted.
    let mut occupying: Vec<&CachedPod> = tally.active.iter().map(Arc::as_ref).collect();
    if policy::waits_for_termination(spec) {
        occupying.extend(&tally.terminating);
    }
    let missing = wanted.saturating_sub(occupying.len()).min(BURST);
    if missing == 0 {
        return plans;
    }
    if let Some(delay) = delay.filter(|_| spec.backoff_limit_per_index.is_none()) {
        plans.push(Plan::after(delay));
    } else if !is_indexed(spec) {
        let creations = std::iter::repeat_n(create(job, &pod::build(job, spec)), missing);
        plans.push(Plan::of(Budget::default().take(creations)));
    } else {
        let (mut due, mut waiting) = (Vec::new(), Plan::nothing());
        for index in pending_indexes(spec, tally, &occupying, missing) {
            let last = tally.awaiting_retry.get(&index);
            let failures = last
                .map(|last| Failures::including(spec, last))
                .unwrap_or_default();
            match last.and_then(|last| backoff::after(last, failures.total(), now)) {
                Some(delay) => waiting.again_after(delay),
                None => due.push((index, failures)),
            }
        }
        let build = |&(index, failures): &_| create(job, &pod::build_indexed(job, spec, index, failures));
        plans.extend(refusals.separate_within_budget(&due, build));
        plans.push(waiting);
    }
    plans
}

/// Deletes pods without their finalizer, so that they do not count as failures. If one finalizer cannot be removed,
/// the other pods are untracked in the next round, and have a plan of their own.
fn stop(job: &Job, surplus: &[Arc<CachedPod>]) -> Vec<Plan> {
    let (tracked, untracked): (Vec<_>, Vec<_>) = surplus.iter().partition(|pod| is_tracked(pod));
    let mut plan = refusals::all_patches(tracked.iter().map(|pod| pod::untrack(pod)));
    plan.actions.extend(tracked.iter().map(|pod| delete(job, pod)));
    vec![
        Plan::of(untracked.iter().map(|pod| delete(job, pod)).collect()),
        plan,
    ]
}

fn wanted(spec: &JobSpec, tally: &Tally) -> usize {
    let parallelism = spec.parallelism.unwrap_or(1);
    let wanted = match spec.completions {
        _ if spec.suspend == Some(true) => 0,
        // A work queue: after the first success, running pods finish and no more start.
        None if tally.succeeded > 0 => return tally.active.len(),
        None => parallelism,
        Some(completions) => parallelism.min(completions - tally.succeeded),
    };
    usize::try_from(wanted).unwrap_or(0)
}

/// The active pods to stop: those with an invalid or duplicate index, and the least advanced beyond `wanted`.
fn surplus(spec: &JobSpec, active: &[Arc<CachedPod>], wanted: usize) -> Vec<Arc<CachedPod>> {
    let mut ranked = active.to_vec();
    pods::sort_by_progress(&mut ranked);
    // Untracked pods go first: an interrupted plan had already chosen them.
    ranked.sort_by_key(|pod| is_tracked(pod));
    let (mut kept, mut indexes) = (0, HashSet::new());
    let surplus = ranked.into_iter().rev().filter(|pod| {
        let stays = kept < wanted
            && (!is_indexed(spec) || index_of(spec, pod).is_some_and(|index| indexes.insert(index)));
        kept += usize::from(stays);
        !stays
    });
    surplus.take(BURST).collect()
}

/// The lowest indexes that are neither finished nor occupied by a pod.
fn pending_indexes(spec: &JobSpec, tally: &Tally, occupying: &[&CachedPod], count: usize) -> Vec<i32> {
    let occupied: HashSet<i32> = occupying.iter().filter_map(|pod| index_of(spec, pod)).collect();
    let (mut pending, mut index) = (Vec::new(), 0);
    while pending.len() < count && Some(index) < spec.completions {
        let completed_until = tally.completed_indexes.end_of_range(index);
        match completed_until.or_else(|| tally.failed_indexes.end_of_range(index)) {
            Some(last) => index = last,
            None if occupied.contains(&index) => {}
            None => pending.push(index),
        }
        index += 1;
    }
    pending
}

fn create(job: &Job, pod: &Pod) -> Action {
    packed::create(pod)
        .on_success(Note::normal(job, "SuccessfulCreate", "Created pod: {name}"))
        .on_failure(Note::warning(job, "FailedCreate", "Error creating: {error}"))
}

pub(super) fn delete(job: &Job, pod: &CachedPod) -> Action {
    Action::delete(pod)
        .on_success(Note::normal(job, "SuccessfulDelete", "Deleted pod: {name}"))
        .on_failure(Note::warning(job, "FailedDelete", "Error deleting: {error}"))
}
