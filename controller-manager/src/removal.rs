//! What the controllers share that remove pods without being asked to.
//!
//! Each waits until it has watched the cause for long enough ([`Waits`]), takes its turn ([`Pace`]), and only then
//! reads the cause from the API server, so that the evidence is fresh when the pod is deleted.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_controller::Action;
use parking_lot::Mutex;

use crate::pod_cache::CachedPod;
use crate::pods;

/// The number of pods that one controller removes without a pause. It is the default capacity of a node.
const BURST: u32 = 110;
/// The pause between further removals. Upstream's client allows as many, at two requests each.
const INTERVAL: Duration = Duration::from_millis(100);
/// The delay before a removal is planned again whose cause the API server did not confirm.
pub(crate) const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// Since when this process has seen each cause without a break.
pub(crate) struct Waits<K>(Mutex<HashMap<K, Instant>>);

impl<K> Default for Waits<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash> Waits<K> {
    /// Notes that the cause exists, and returns for how long it has been seen.
    pub(crate) fn waited(&self, cause: K, now: Instant) -> Duration {
        now.duration_since(*self.0.lock().entry(cause).or_insert(now))
    }

    /// Notes that the cause is gone or in doubt.
    pub(crate) fn end(&self, cause: &K) {
        self.0.lock().remove(cause);
    }
}

/// Slows down a controller that has many pods to remove, so that a mistake can be undone before it has cost them all.
#[derive(Default)]
pub(crate) struct Pace {
    /// When the burst is available in full again.
    refilled: Mutex<Option<Instant>>,
}

impl Pace {
    /// Returns when one more pod may be removed.
    pub(crate) async fn turn(&self) {
        let pause = self.reserve(Instant::now());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }

    fn reserve(&self, now: Instant) -> Duration {
        let mut refilled = self.refilled.lock();
        let at = refilled.unwrap_or(now).max(now) + INTERVAL;
        *refilled = Some(at);
        at.duration_since(now).saturating_sub(BURST * INTERVAL)
    }
}

pub(crate) fn is_marked(pod: &CachedPod) -> bool {
    pods::condition(pod, "DisruptionTarget").is_some_and(|c| c.status == "True")
}

/// Marks a pod as the target of a disruption, unless it is one, and deletes it. The first write fails if the pod has
/// changed, because it may have a new toleration.
pub(crate) fn disrupt(pod: &CachedPod, reason: &str, message: &str, now: Timestamp) -> Vec<Action> {
    if is_marked(pod) {
        return vec![Action::delete(pod).at_version(pod.identity.resource_version.as_deref())];
    }
    let mut conditions = pods::conditions(pod);
    conditions.retain(|c| c.type_ != "DisruptionTarget");
    conditions.push(PodCondition {
        type_: "DisruptionTarget".to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(Time(now)),
        observed_generation: pod.identity.generation,
        ..PodCondition::default()
    });
    vec![
        pods::write_conditions(pod, &conditions).tolerating(&[404]),
        Action::delete(pod),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::instant;

    #[test]
    fn pace_allows_one_full_node_at_once_and_then_ten_pods_a_second() {
        let pace = Pace::default();
        for second in [0, 1_000] {
            let pauses: Vec<_> = (0..130)
                .map(|_| pace.reserve(instant(second)).as_millis())
                .collect();
            assert_eq!([pauses[109], pauses[110], pauses[129]], [0, 100, 2_000]);
        }
    }

    #[test]
    fn wait_starts_again_after_its_end() {
        let waits = Waits::default();
        let waited = |cause, second| waits.waited(cause, instant(second)).as_secs();
        assert_eq!([waited('a', 0), waited('b', 30), waited('a', 40)], [0, 0, 40]);
        waits.end(&'a');
        assert_eq!([waited('a', 50), waited('b', 50)], [0, 20]);
    }
}
