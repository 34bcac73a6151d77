//! Measures for how long this process has seen each object unchanged.
//!
//! A cleaner that goes by a stored time also waits on this measure. A stepped clock, a client with a wrong one, or time
//! in which no controller ran then cannot hasten a deletion.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keelson_client::{Event, Informer, Key, Object};
use keelson_controller::Plan;
use parking_lot::Mutex;

use crate::clock::{Now, time_left};

/// When each cached object last changed.
#[derive(Default)]
pub(crate) struct Unchanged(Mutex<HashMap<Key, Instant>>);

impl Unchanged {
    pub(crate) fn follow<K: Object>(objects: &Informer<K>) -> Arc<Self> {
        let unchanged = Arc::new(Self::default());
        let observer = unchanged.clone();
        objects.on(move |event| observer.observe(event, Now::monotonic()));
        unchanged
    }

    fn observe<K: Object>(&self, event: &Event<K>, now: Instant) {
        let key = Key::of(event.object().as_ref());
        match event {
            Event::Deleted(_) => self.0.lock().remove(&key),
            _ => self.0.lock().insert(key, now),
        };
    }

    /// Holds back the actions of `plan` until the object has been unchanged for `wait`.
    pub(crate) fn delay<K: Object>(&self, object: &K, wait: Duration, plan: Plan, now: Instant) -> Plan {
        let since = self.0.lock().get(&Key::of(object)).copied();
        match time_left(wait, since.unwrap_or(now), now) {
            left if left.is_zero() || plan.actions.is_empty() => plan,
            left => Plan::after(left),
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Secret;
    use keelson_controller::Action;

    use super::*;
    use crate::testing::instant;

    #[test]
    fn each_change_starts_the_wait_again() {
        let (unchanged, secret) = (Unchanged::default(), Arc::new(Secret::default()));
        let delete = Plan::of(vec![Action::delete(secret.as_ref())]);
        let plan_at = |second| {
            unchanged.delay(
                secret.as_ref(),
                Duration::from_secs(60),
                delete.clone(),
                instant(second),
            )
        };
        unchanged.observe(&Event::Added(secret.clone()), instant(100));
        assert_eq!(plan_at(110), Plan::after(Duration::from_secs(50)));
        assert_eq!(plan_at(160), delete);
        let (old, new) = (secret.clone(), secret.clone());
        unchanged.observe(&Event::Modified { old, new }, instant(170));
        assert_eq!(plan_at(170), Plan::after(Duration::from_secs(60)));
        unchanged.observe(&Event::Deleted(secret.clone()), instant(180));
        assert!(unchanged.0.lock().is_empty());
    }
}
