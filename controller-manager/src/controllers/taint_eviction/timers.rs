//! Decides when a pod on a tainted node is due for eviction. Pure.
//!
//! A pod has one timer, which starts when this process first sees it under a taint that it tolerates for a limited
//! time. No stored time counts. The timer survives changes of taints and tolerations for as long as some limit applies.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Taint, Toleration};
use keelson_client::Key;
use keelson_controller::{Note, Plan};
use keelson_rules::taints;

use crate::clock::time_left;
use crate::controllers::node_lifecycle::is_readiness_taint;
use crate::pod_cache::CachedPod;

/// For this long after the start, the taints of unready nodes evict nothing. They may predate an outage, so the node
/// lifecycle controller gets time to withdraw them, and kubelets to report.
const START_DELAY: Duration = Duration::from_secs(10);
/// An API server that takes this long to answer was down. A leader gives up its lease after the same time by default.
const OUTAGE_MIN: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Timers {
    /// When the caches had synced.
    started: Option<Instant>,
    /// At most one entry for each pod on a tainted node.
    by_pod: HashMap<Key, Timer>,
}

struct Timer {
    uid: Option<String>,
    since: Instant,
    /// The limit when the timer started, or expired. As upstream, a shorter one does not bring the eviction forward.
    limit: Duration,
    has_expired: bool,
    is_cancelled: bool,
    /// Since when the read of the node has been unanswered.
    read_since: Option<Instant>,
    /// The event for a timer that ends before it expires.
    cancellation: Note,
}

impl Timer {
    fn new(pod: &CachedPod, limit: Duration, now: Instant) -> Self {
        Self {
            uid: pod.identity.uid.clone(),
            since: now,
            limit,
            has_expired: false,
            is_cancelled: false,
            read_since: None,
            cancellation: eviction_event(pod, "Cancelling deletion of"),
        }
    }

    /// A pod that has outlived its timer, because its deletion was refused, gets all of a longer limit.
    fn continues(&self, pod: &CachedPod, limit: Duration) -> bool {
        let is_outdated = self.is_cancelled || (self.has_expired && limit > self.limit);
        !is_outdated && self.uid == pod.identity.uid
    }
}

impl Timers {
    pub(super) fn start(&mut self, now: Instant) {
        self.started.get_or_insert(now);
    }

    /// Makes the next plans of these pods begin anew.
    pub(super) fn cancel(&mut self, pods: &[Key]) {
        for key in pods {
            if let Some(timer) = self.by_pod.get_mut(key) {
                timer.is_cancelled = true;
            }
        }
    }

    /// Updates a pod's timer, given its node's NoExecute taints. `retry_after` is the time until the pod is due.
    pub(super) fn plan(
        &mut self,
        key: &Key,
        pod: Option<&CachedPod>,
        taints: &[Taint],
        now: Instant,
    ) -> Plan {
        let start_delay = match taints.iter().any(is_readiness_taint) {
            true => time_left(START_DELAY, self.started.unwrap_or(now), now),
            false => Duration::ZERO,
        };
        let mut timer = self.by_pod.remove(key);
        let mut plan = Plan::nothing();
        match pod.map(|pod| (pod, tolerance(&pod.spec.tolerations, taints))) {
            None | Some((_, Tolerance::Unlimited)) => {}
            Some((_, Tolerance::None)) => plan.again_after(start_delay),
            Some((pod, Tolerance::Limited(limit))) => {
                let running = timer.take_if(|timer| timer.continues(pod, limit));
                let mut running = running.unwrap_or_else(|| Timer::new(pod, limit, now));
                let limit = limit.max(running.limit);
                let left = time_left(limit, running.since, now).max(start_delay);
                running.has_expired = left.is_zero();
                running.read_since = left.is_zero().then(|| running.read_since.unwrap_or(now));
                if running.has_expired {
                    running.limit = limit;
                }
                self.by_pod.insert(key.clone(), running);
                plan.again_after(left);
            }
        }
        let ended = timer.filter(|timer| !timer.has_expired);
        plan.report.notes.extend(ended.map(|timer| timer.cancellation));
        plan
    }

    /// Notes that the node of a due pod has been read. After an outage of the API server the pod's timer starts
    /// again, because its node could not report meanwhile.
    pub(super) fn is_due_after_read(&mut self, key: &Key, now: Instant) -> bool {
        let Some(timer) = self.by_pod.get_mut(key) else {
            return true;
        };
        let read_since = timer.read_since.take().unwrap_or(now);
        if now.duration_since(read_since) >= OUTAGE_MIN {
            timer.since = now;
        }
        !timer.is_cancelled && time_left(timer.limit, timer.since, now).is_zero()
    }
}

/// For how long a pod tolerates a set of taints.
enum Tolerance {
    None,
    Limited(Duration),
    Unlimited,
}

/// The first matching toleration counts for each taint.
fn tolerance(tolerations: &[Toleration], taints: &[Taint]) -> Tolerance {
    let matching = |taint| tolerations.iter().find(|one| taints::tolerates(one, taint));
    let Some(used) = taints.iter().map(matching).collect::<Option<Vec<_>>>() else {
        return Tolerance::None;
    };
    match used.iter().filter_map(|one| one.toleration_seconds).min() {
        Some(seconds) => Tolerance::Limited(Duration::from_secs(seconds.max(0).unsigned_abs())),
        None => Tolerance::Unlimited,
    }
}

pub(super) fn eviction_event(pod: &CachedPod, action: &str) -> Note {
    Note::normal(
        pod,
        "TaintManagerEviction",
        format!("{action} Pod {}", Key::of(pod)),
    )
}
