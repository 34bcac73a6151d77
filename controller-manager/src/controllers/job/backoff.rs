//! The delay before a failed pod is replaced.
//!
//! It is derived from the pods, so it survives a restart. Failures are also remembered, because a pod that was evicted or
//! preempted soon disappears, and its Job must not use up its retries at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::JobSpec;

use super::pod::is_tracked;
use super::policy;
use crate::pod_cache::CachedPod;
use crate::pods;

/// The first delay. It doubles with each further failure.
const INITIAL_S: i64 = 10;
const MAX_S: i64 = 600;
/// With this many failures the delay has reached `MAX_S`.
const REMEMBERED_MAX: usize = 7;

/// The recent results of one Job's pods.
#[derive(Default)]
pub(super) struct Backoff {
    job_uid: String,
    last_success_s: Option<i64>,
    /// The times and UIDs of the latest failures since then, and whether each counts. A failure in the second of the
    /// success counts only if it was seen later.
    failures: BTreeMap<(i64, String), bool>,
}

impl Backoff {
    /// Continues with `earlier`, unless it belongs to another Job of the same name.
    pub(super) fn of(job_uid: &str, earlier: Option<Self>) -> Self {
        earlier
            .filter(|earlier| earlier.job_uid == job_uid)
            .unwrap_or_else(|| Self {
                job_uid: job_uid.to_owned(),
                ..Self::default()
            })
    }

    pub(super) fn observe(&mut self, spec: &JobSpec, owned: &[Arc<CachedPod>]) {
        let known_success_s = self.last_success_s;
        for pod in owned {
            let uid = pod.identity.uid.as_deref().unwrap_or_default();
            // Pods that the controller stopped itself are untracked and being deleted.
            let is_stopped = !is_tracked(pod) && pod.identity.deletion_timestamp.is_some();
            if pods::phase(pod) == "Succeeded" {
                self.last_success_s = self.last_success_s.max(Some(finished_s(pod)));
            } else if policy::is_failed(spec, pod)
                && !is_stopped
                && self.failures.keys().all(|(_, known)| known != uid)
            {
                self.failures.insert((finished_s(pod), uid.to_owned()), true);
                if self.failures.len() > REMEMBERED_MAX {
                    self.failures.pop_first();
                }
            }
        }
        self.failures.retain(|(at_s, _), counts| {
            *counts &= Some(*at_s) > self.last_success_s || self.last_success_s == known_success_s;
            Some(*at_s) >= self.last_success_s
        });
    }

    /// The remaining delay of the whole Job.
    pub(super) fn delay(&self, now: Timestamp) -> Option<Duration> {
        let counted = self.failures.iter().filter(|(_, counts)| **counts);
        let ((last_s, _), _) = counted.clone().next_back()?;
        remaining(*last_s, counted.count() as i32, now)
    }
}

/// The remaining delay after `last`, the latest of `failures` failed pods.
pub(super) fn after(last: &CachedPod, failures: i32, now: Timestamp) -> Option<Duration> {
    remaining(finished_s(last), failures, now)
}

fn remaining(failed_s: i64, failures: i32, now: Timestamp) -> Option<Duration> {
    let delay_s = (INITIAL_S << (failures - 1).clamp(0, 10)).min(MAX_S);
    let elapsed_s = now.as_second().saturating_sub(failed_s);
    // A failure far in the future comes from a wrong clock, and would stall the Job until then.
    (-MAX_S..delay_s)
        .contains(&elapsed_s)
        .then(|| Duration::from_secs((delay_s - elapsed_s).unsigned_abs()))
}

pub(super) fn finished_s(pod: &CachedPod) -> i64 {
    let meta = &pod.identity;
    let exits = pods::container_statuses(pod).filter_map(|c| c.finished_at.as_ref());
    let unready = pods::condition(pod, "Ready").filter(|ready| ready.status == "False");
    // A pod that still runs can have containers that exited long ago.
    let exit = exits.max().filter(|_| pods::is_over(pod));
    let stopped = exit.or_else(|| unready?.last_transition_time.as_ref());
    match (stopped, &meta.deletion_timestamp) {
        (Some(stopped), _) => stopped.0.as_second(),
        (None, Some(deadline)) => deadline
            .0
            .as_second()
            .saturating_sub(meta.deletion_grace_period_seconds.unwrap_or(0)),
        (None, None) => meta
            .creation_timestamp
            .as_ref()
            .map_or(0, |created| created.0.as_second()),
    }
}
