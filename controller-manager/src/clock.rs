//! Intervals on the monotonic clock.

use std::time::{Duration, Instant};

pub(crate) use keelson_controller::Now;

/// What is left of a `wait` that began at `since`. It cannot overflow, however long the wait is.
pub(crate) fn time_left(wait: Duration, since: Instant, now: Instant) -> Duration {
    wait.saturating_sub(now.duration_since(since))
}
