//! Times the repair of a pod's files, and notices when the clock was set back.
//!
//! The pod table wakes an idle worker periodically, and the runtime's periodic listing covers the containers.

use super::Worker;
use jiff::{SignedDuration, Timestamp};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(600);
/// Smaller steps of the clock delay no retry noticeably.
const STEP_MIN: SignedDuration = SignedDuration::from_secs(1);

/// A random part of `period`.
pub(super) fn spread(period: Duration) -> Duration {
    period / 1000 * (RandomState::new().hash_one(()) % 1000) as u32
}

/// A worker's times on the monotonic clock.
pub(super) struct Resync {
    due: Instant,
    /// Both clocks at the last round.
    read: (Instant, Timestamp),
}

impl Resync {
    /// The first pass comes at a random time, so that the pods of a restarted kubelet do not all have it at once.
    pub(super) fn new() -> Self {
        Self {
            due: Instant::now() + PERIOD / 2 + spread(PERIOD),
            read: (Instant::now(), Timestamp::now()),
        }
    }

    /// Whether a pass is due; if so, schedules the next one.
    pub(super) fn take_due(&mut self) -> bool {
        let is_due = self.due <= Instant::now();
        if is_due {
            self.due = Instant::now() + PERIOD;
        }
        is_due
    }

    fn clock_went_back(&mut self, now: (Instant, Timestamp)) -> bool {
        let before = std::mem::replace(&mut self.read, now);
        let passed = SignedDuration::try_from(now.0 - before.0).unwrap_or_default();
        passed - now.1.duration_since(before.1) > STEP_MIN
    }
}

impl Worker {
    /// Makes all retries due if the clock was set back, because their times are on that clock.
    pub(super) fn follow_clock(&mut self, now: Timestamp) {
        if self.resync.clock_went_back((Instant::now(), now)) {
            self.seen.forget_retry_times();
            self.volumes.retry_at = None;
            self.volumes.refresh_at = self.volumes.refresh_at.and(Some(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_only_backward_steps_of_the_clock() {
        let mut resync = Resync::new();
        for (wall_s, went_back) in [(10, false), (3600, false), (5, true), (-3600, true), (10, false)] {
            let (instant, time) = resync.read;
            let now = (
                instant + Duration::from_secs(10),
                time + SignedDuration::from_secs(wall_s),
            );
            assert_eq!(resync.clock_went_back(now), went_back, "{wall_s}");
        }
    }
}
