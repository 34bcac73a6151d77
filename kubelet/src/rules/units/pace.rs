//! Limits the writes to each unit's pod. systemd restarts a failing unit five times a second, without a back-off.

use crate::settings::limits::{UNIT_WRITE_INTERVAL, UNIT_WRITES_BURST};
use std::collections::HashMap;
use std::time::Instant;

/// By pod name, the time at which the whole burst is available again. It has one entry for each component.
#[derive(Default)]
pub(crate) struct Pace(HashMap<String, Instant>);

impl Pace {
    pub(crate) fn allows(&self, pod: &str, now: Instant) -> bool {
        let latest = now + UNIT_WRITE_INTERVAL * (UNIT_WRITES_BURST - 1);
        self.0.get(pod).is_none_or(|refilled| *refilled <= latest)
    }

    pub(crate) fn count(&mut self, pod: &str, now: Instant) {
        let refilled = self.0.entry(pod.to_owned()).or_insert(now);
        *refilled = now.max(*refilled) + UNIT_WRITE_INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slows_only_the_pod_that_used_its_burst() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        for _ in 0..UNIT_WRITES_BURST {
            assert!(pace.allows("a", now));
            pace.count("a", now);
        }
        assert!(!pace.allows("a", now) && pace.allows("b", now));
        let later = now + UNIT_WRITE_INTERVAL;
        assert!(pace.allows("a", later));
        pace.count("a", later);
        assert!(!pace.allows("a", later));
    }
}
