//! The specs of the pods that were decoded last, by UID and generation.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::Spec;
use super::shared::hash;

/// A pod replaces the one whose UID has the same slot.
const SLOTS: u64 = 4_096;
/// Covers the events of a pod's start. After a restore, an older generation can come again with another spec.
const LIFETIME: Duration = Duration::from_secs(20);

pub(super) struct RecentSpecs(Vec<Option<Slot>>);

#[derive(Clone)]
struct Slot {
    uid_hash: u64,
    generation: i64,
    decoded: Instant,
    spec: Weak<Spec>,
}

impl RecentSpecs {
    pub(super) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn find(&self, pod: &ObjectMeta, now: Instant) -> Option<Arc<Spec>> {
        let (uid_hash, generation) = key(pod)?;
        let slot = self.0.get((uid_hash % SLOTS) as usize)?.as_ref()?;
        let is_current =
            (slot.uid_hash, slot.generation) == (uid_hash, generation) && now < slot.decoded + LIFETIME;
        is_current.then(|| slot.spec.upgrade())?
    }

    pub(super) fn insert(&mut self, pod: &ObjectMeta, spec: &Arc<Spec>, now: Instant) {
        let Some((uid_hash, generation)) = key(pod) else {
            return;
        };
        self.0.resize(SLOTS as usize, None);
        self.0[(uid_hash % SLOTS) as usize] = Some(Slot {
            uid_hash,
            generation,
            decoded: now,
            spec: Arc::downgrade(spec),
        });
    }
}

/// API servers before Kubernetes 1.33 do not count a pod's generations.
fn key(pod: &ObjectMeta) -> Option<(u64, i64)> {
    Some((
        hash(pod.uid.as_ref()?),
        pod.generation.filter(|generation| *generation > 0)?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_the_same_generation_of_the_same_pod_and_only_briefly() {
        let pod = |uid: &str, generation| ObjectMeta {
            uid: Some(uid.to_owned()),
            generation,
            ..ObjectMeta::default()
        };
        let (mut recent, spec, now) = (
            RecentSpecs::new(),
            Spec::shared(Default::default()),
            Instant::now(),
        );
        recent.insert(&pod("uncounted", None), &spec, now);
        recent.insert(&pod("a", Some(1)), &spec, now);
        assert!(recent.find(&pod("a", Some(1)), now).is_some());
        for other in [pod("a", Some(2)), pod("b", Some(1)), pod("uncounted", None)] {
            assert!(recent.find(&other, now).is_none(), "{other:?}");
        }
        assert!(recent.find(&pod("a", Some(1)), now + LIFETIME).is_none());
    }
}
