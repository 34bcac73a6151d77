//! Creates and deletes pods until an unfinished Job has as many as it should.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::Pod;
use keelson_controller::{Action, Note, Plan};

use super::pod::{self, Failures, index_of, is_indexed, is_tracked};
use super::tally::Tally;
use super::{BURST, backoff, policy};
use crate::pod_cache::CachedPod;
use crate::pods;

pub(super) fn step(
    job: &Job,
    spec: &JobSpec,
    tally: &Tally,
    owned: &[Arc<CachedPod>],
    now: Timestamp,
) -> Plan {
    let wanted = wanted(spec, tally);
    let surplus = surplus(spec, &tally.active, wanted, now);
    if !surplus.is_empty() {
        // The finalizer goes first, so that these pods do not count as failures.
        let untracks = surplus
            .iter()
            .filter(|pod| is_tracked(pod))
            .map(|pod| pod::untrack(pod));
        return Plan::of(
            untracks
                .chain(surplus.iter().map(|pod| delete(job, pod)))
                .collect(),
        );
    }
    let mut occupying: Vec<&CachedPod> = tally.active.iter().map(Arc::as_ref).collect();
    if policy::waits_for_termination(spec) {
        occupying.extend(&tally.terminating);
    }
    let missing = wanted.saturating_sub(occupying.len());
    let mut plan = Plan::nothing();
    if missing == 0 {
        return plan;
    }
    if spec.backoff_limit_per_index.is_none()
        && let Some(delay) = backoff::of_job(spec, owned, now)
    {
        plan.again_after(delay);
        return plan;
    }
    if !is_indexed(spec) {
        return Plan::of(vec![create(job, &pod::build(job, spec)); missing.min(BURST)]);
    }
    for index in pending_indexes(spec, tally, &occupying, missing.min(BURST)) {
        let last = tally.awaiting_retry.get(&index);
        let failures = last
            .map(|last| Failures::including(spec, last))
            .unwrap_or_default();
        match last.and_then(|last| backoff::after(last, failures.total(), now)) {
            Some(delay) => plan.again_after(delay),
            None => plan
                .actions
                .push(create(job, &pod::build_indexed(job, spec, index, failures))),
        }
    }
    plan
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
fn surplus(spec: &JobSpec, active: &[Arc<CachedPod>], wanted: usize, now: Timestamp) -> Vec<Arc<CachedPod>> {
    let mut ranked = active.to_vec();
    pods::sort_for_deletion(&mut ranked, &HashMap::new(), now);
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
    Action::create(pod)
        .on_success(Note::normal(job, "SuccessfulCreate", "Created pod: {name}"))
        .on_failure(Note::warning(job, "FailedCreate", "Error creating: {error}"))
}

pub(super) fn delete(job: &Job, pod: &CachedPod) -> Action {
    Action::delete(pod)
        .on_success(Note::normal(job, "SuccessfulDelete", "Deleted pod: {name}"))
        .on_failure(Note::warning(job, "FailedDelete", "Error deleting: {error}"))
}
