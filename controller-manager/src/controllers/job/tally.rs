//! Counts each finished pod exactly once.
//!
//! A pod's result is first written to the status (`uncountedTerminatedPods` or `completedIndexes`). Its finalizer is
//! removed only by a later plan that finds the result stored. Once the finalizer is gone, the pod moves into the counters.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::batch::v1::{JobSpec, JobStatus};

use super::backoff::finished_s;
use super::indexes::Indexes;
use super::pod::{Failures, index_of, is_indexed, is_tracked};
use super::policy::{self, OnFailure};
use super::progress::Outcome;
use crate::pod_cache::CachedPod;
use crate::pods;

/// The most uids in each list of `uncountedTerminatedPods`.
const UNCOUNTED_MAX: usize = 500;

/// A Job's stored status combined with the current state of its pods.
#[derive(Default)]
pub(super) struct Tally<'a> {
    pub active: Vec<Arc<CachedPod>>,
    pub terminating: Vec<&'a CachedPod>,
    /// All successes and failures, whether or not the counters include them yet.
    pub succeeded: i32,
    pub failed: i32,
    pub completed_indexes: Indexes,
    pub failed_indexes: Indexes,
    /// The message of a matching `FailJob` rule.
    pub fatal_failure: Option<String>,
    /// The last failed pod of each index that will be retried under `backoffLimitPerIndex`. It carries the index's failure
    /// count, so it keeps its finalizer until its replacement exists.
    pub awaiting_retry: HashMap<i32, &'a CachedPod>,
    /// Tracked pods that the stored status has accounted for.
    recorded: Vec<&'a CachedPod>,
    /// All other tracked pods.
    unrecorded: Vec<&'a CachedPod>,
}

fn uid(pod: &CachedPod) -> &str {
    pod.identity.uid.as_deref().unwrap_or_default()
}

fn non_zero(number: i32) -> Option<i32> {
    (number != 0).then_some(number)
}

impl<'a> Tally<'a> {
    pub(super) fn new(spec: &JobSpec, stored: &JobStatus, owned: &'a [Arc<CachedPod>]) -> Self {
        let uncounted = stored.uncounted_terminated_pods.clone().unwrap_or_default();
        let (succeeded, failed) = (
            uncounted.succeeded.unwrap_or_default(),
            uncounted.failed.unwrap_or_default(),
        );
        let listed: HashSet<&str> = succeeded.iter().chain(&failed).map(String::as_str).collect();
        let completions = spec.completions.unwrap_or(0);
        let completed_indexes = Indexes::parse(stored.completed_indexes.as_deref(), completions);
        let failed_indexes = Indexes::parse(stored.failed_indexes.as_deref(), completions);
        let all = || owned.iter().map(Arc::as_ref);
        let (recorded, unrecorded) = all().filter(|pod| is_tracked(pod)).partition(|pod| {
            listed.contains(uid(pod))
                || match index_of(spec, pod) {
                    Some(index) => {
                        pods::phase(pod) == "Succeeded"
                            && (completed_indexes.contains(index) || failed_indexes.contains(index))
                    }
                    None => is_indexed(spec) && !pods::is_active(pod),
                }
        });
        let mut tally = Self {
            active: owned.iter().filter(|pod| pods::is_active(pod)).cloned().collect(),
            terminating: all().filter(|pod| pods::is_terminating(pod)).collect(),
            succeeded: stored
                .succeeded
                .unwrap_or(0)
                .saturating_add(succeeded.len() as i32),
            failed: stored.failed.unwrap_or(0).saturating_add(failed.len() as i32),
            completed_indexes,
            failed_indexes,
            recorded,
            unrecorded,
            ..Self::default()
        };
        tally.add_successes(spec);
        tally.add_failures(spec);
        tally
    }

    fn add_successes(&mut self, spec: &JobSpec) {
        let new = self
            .unrecorded
            .iter()
            .filter(|pod| pods::phase(pod) == "Succeeded");
        if is_indexed(spec) {
            new.filter_map(|pod| index_of(spec, pod))
                .for_each(|index| self.completed_indexes.insert(index));
            self.succeeded = self.completed_indexes.count();
        } else {
            self.succeeded = self.succeeded.saturating_add(new.count() as i32);
        }
    }

    fn add_failures(&mut self, spec: &JobSpec) {
        for &pod in self.unrecorded.iter().filter(|pod| policy::is_failed(spec, pod)) {
            let action = policy::on_failure(spec, pod);
            self.failed = self.failed.saturating_add((action != OnFailure::Ignore).into());
            if let OnFailure::FailJob(message) = &action {
                self.fatal_failure.get_or_insert_with(|| message.clone());
            }
            let open_index = index_of(spec, pod).filter(|index| !self.completed_indexes.contains(*index));
            let Some((index, limit)) = open_index.zip(spec.backoff_limit_per_index) else {
                continue;
            };
            let failures = Failures::including(spec, pod);
            if action == OnFailure::FailIndex || failures.counted > limit {
                self.failed_indexes.insert(index);
            }
            let last = self.awaiting_retry.entry(index).or_insert(pod);
            let rank = |pod| (Failures::including(spec, pod).total(), finished_s(pod));
            if rank(last) < rank(pod) {
                *last = pod;
            }
        }
        let running: HashSet<i32> = self.active.iter().filter_map(|pod| index_of(spec, pod)).collect();
        self.awaiting_retry
            .retain(|index, _| !running.contains(index) && !self.failed_indexes.contains(*index));
    }

    /// Whether no pod runs and all are counted.
    pub(super) fn is_settled(&self) -> bool {
        self.active.is_empty()
            && self.terminating.is_empty()
            && self.recorded.is_empty()
            && self.unrecorded.is_empty()
    }

    /// Writes the counts into `status`. Returns the pods whose finalizer can be removed even if that write fails.
    /// A Job that `is_deleted` waits for no pod to finish.
    pub(super) fn record(
        &self,
        spec: &JobSpec,
        outcome: Option<&Outcome>,
        is_deleted: bool,
        status: &mut JobStatus,
    ) -> Vec<&'a CachedPod> {
        let uncounted = status.uncounted_terminated_pods.get_or_insert_default();
        let still_tracked: HashSet<&str> = self.recorded.iter().map(|pod| uid(pod)).collect();
        settle(&mut uncounted.succeeded, &mut status.succeeded, &still_tracked);
        settle(&mut uncounted.failed, &mut status.failed, &still_tracked);
        let mut releasable = self.recorded.clone();
        let job_fails = outcome.is_some_and(|outcome| !outcome.is_success);
        for &pod in &self.unrecorded {
            let last_of_index = index_of(spec, pod).and_then(|index| self.awaiting_retry.get(&index));
            let is_held =
                outcome.is_none() && !is_deleted && last_of_index.is_some_and(|last| uid(last) == uid(pod));
            if pods::phase(pod) == "Succeeded" {
                if !is_indexed(spec) {
                    enlist(&mut uncounted.succeeded, pod);
                }
            } else if job_fails || (policy::is_failed(spec, pod) && !is_held) {
                match policy::on_failure(spec, pod) {
                    OnFailure::Ignore => releasable.push(pod),
                    _ => enlist(&mut uncounted.failed, pod),
                }
            } else if is_deleted || outcome.is_some_and(|outcome| outcome.is_stored) {
                // Stopped because the Job has succeeded or is deleted, which is not a failure.
                releasable.push(pod);
            }
        }
        if is_indexed(spec) {
            status.succeeded = non_zero(self.succeeded);
            status.completed_indexes = status.succeeded.map(|_| self.completed_indexes.to_string());
            status.failed_indexes = spec
                .backoff_limit_per_index
                .map(|_| self.failed_indexes.to_string());
        }
        status.active = non_zero(self.active.len() as i32);
        status.ready = Some(self.active.iter().filter(|pod| pods::is_ready(pod)).count() as i32);
        status.terminating = Some(self.terminating.len() as i32);
        releasable
    }
}

/// Moves the pods that have lost their finalizer from the list into the counter.
fn settle(list: &mut Option<Vec<String>>, counter: &mut Option<i32>, still_tracked: &HashSet<&str>) {
    let (waiting, done): (Vec<_>, Vec<_>) = list
        .take()
        .into_iter()
        .flatten()
        .partition(|uid| still_tracked.contains(uid.as_str()));
    *counter = non_zero(counter.unwrap_or(0).saturating_add(done.len() as i32));
    *list = (!waiting.is_empty()).then_some(waiting);
}

fn enlist(list: &mut Option<Vec<String>>, pod: &CachedPod) {
    let list = list.get_or_insert_default();
    if list.len() < UNCOUNTED_MAX {
        list.push(uid(pod).to_owned());
    }
}
