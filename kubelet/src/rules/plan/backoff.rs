//! Exponential back-off as upstream's `flowcontrol.Backoff`: 10 s, doubled to 5 min, forgotten after 10 min.

use crate::settings::values::Bounds;
use jiff::{SignedDuration, Timestamp};

/// A lower maximum does not shorten the time after which a back-off starts over.
const RESET_AFTER_S: i64 = 600;

/// One key's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub delay_s: i64,
    pub updated: Timestamp,
}

/// How long to wait yet, when the key is held back since `event_time` (the failure).
///
/// A failure in the future means that the clock was set back, and ends the wait.
pub fn remaining(
    entry: Option<&Backoff>,
    event_time: Timestamp,
    now: Timestamp,
    bounds: Bounds,
) -> Option<SignedDuration> {
    let entry = entry.filter(|e| !expired(e, event_time, bounds) && event_time <= now)?;
    let left = SignedDuration::from_secs(entry.delay_s) - now.duration_since(event_time);
    (left > SignedDuration::ZERO).then_some(left)
}

/// The state after one more attempt.
pub fn next(entry: Option<&Backoff>, event_time: Timestamp, now: Timestamp, bounds: Bounds) -> Backoff {
    let delay_s = match entry {
        Some(e) if !expired(e, event_time, bounds) => (e.delay_s * 2).min(bounds.max_s),
        _ => bounds.initial_s,
    };
    Backoff {
        delay_s,
        updated: now,
    }
}

fn expired(entry: &Backoff, event_time: Timestamp, bounds: Bounds) -> bool {
    event_time.duration_since(entry.updated)
        > SignedDuration::from_secs((bounds.max_s * 2).max(RESET_AFTER_S))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::values::DEFAULT_BACKOFF;

    #[test]
    fn doubles_to_the_cap_and_forgets() {
        let at = |s: i64| Timestamp::from_second(s).unwrap();
        let mut entry = None;
        let mut now = 0;
        let mut delays = vec![];
        for _ in 0..7 {
            assert_eq!(
                remaining(entry.as_ref(), at(now), at(now + 1000), DEFAULT_BACKOFF),
                None
            );
            entry = Some(next(entry.as_ref(), at(now), at(now), DEFAULT_BACKOFF));
            let delay = entry.unwrap().delay_s;
            assert_eq!(
                remaining(entry.as_ref(), at(now + 1), at(now + 2), DEFAULT_BACKOFF)
                    .unwrap()
                    .as_secs(),
                delay - 1
            );
            delays.push(delay);
            now += delay;
        }
        assert_eq!(delays, [10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(
            next(entry.as_ref(), at(now + 601), at(now + 601), DEFAULT_BACKOFF).delay_s,
            10
        );
    }

    #[test]
    fn a_low_maximum_is_not_forgotten_sooner() {
        let at = |s: i64| Timestamp::from_second(s).unwrap();
        let bounds = Bounds {
            max_s: 10,
            ..DEFAULT_BACKOFF
        };
        let entry = next(None, at(0), at(0), bounds);
        assert!(remaining(Some(&entry), at(100), at(101), bounds).is_some());
    }

    #[test]
    fn clock_that_steps_back_does_not_prolong_the_wait() {
        let [before, failed_at] = [1_000, 5_000].map(|s| Timestamp::from_second(s).unwrap());
        let bounds = crate::settings::values::DEFAULT_BACKOFF;
        let entry = next(None, failed_at, failed_at, bounds);
        assert_eq!(remaining(Some(&entry), failed_at, before, bounds), None);
    }
}
