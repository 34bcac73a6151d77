//! The delay before a failed pod is replaced. It is derived from the pods, so it survives a restart.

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

/// The remaining delay of a whole Job, by its failures since the last success.
pub(super) fn of_job(spec: &JobSpec, owned: &[Arc<CachedPod>], now: Timestamp) -> Option<Duration> {
    let successes = owned.iter().filter(|pod| pods::phase(pod) == "Succeeded");
    let last_success_s = successes.map(|pod| finished_s(pod)).max();
    // Pods that the controller stopped itself are untracked and being deleted.
    let counts = |pod: &CachedPod| {
        policy::is_failed(spec, pod) && (is_tracked(pod) || pod.identity.deletion_timestamp.is_none())
    };
    let failures: Vec<_> = owned
        .iter()
        .filter(|pod| counts(pod) && Some(finished_s(pod)) >= last_success_s)
        .collect();
    let last = failures.iter().max_by_key(|pod| finished_s(pod))?;
    after(last, failures.len() as i32, now)
}

/// The remaining delay after `last`, the latest of `failures` failed pods.
pub(super) fn after(last: &CachedPod, failures: i32, now: Timestamp) -> Option<Duration> {
    let delay_s = (INITIAL_S << (failures - 1).clamp(0, 10)).min(MAX_S);
    let left_s = finished_s(last) + delay_s - now.as_second();
    (left_s > 0).then(|| Duration::from_secs(left_s.unsigned_abs()))
}

fn finished_s(pod: &CachedPod) -> i64 {
    let meta = &pod.identity;
    let exits = pods::container_statuses(pod).filter_map(|c| c.finished_at.as_ref());
    let unready = pods::condition(pod, "Ready").filter(|ready| ready.status == "False");
    let stopped = exits.max().or_else(|| unready?.last_transition_time.as_ref());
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
