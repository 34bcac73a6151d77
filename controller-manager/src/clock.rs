//! The two clocks of a plan.
//!
//! The wall clock can be stepped, and a stored time includes periods in which no controller ran. A controller that
//! waits before it acts therefore notes when it first saw the cause, on the monotonic clock.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use keelson_client::Key;
use keelson_controller::{Controller, Failure, Plan};

/// The present on both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    /// For times that are written to objects, or compared with those in them.
    pub wall: Timestamp,
    /// For every interval that this process measures.
    pub monotonic: Instant,
}

impl Now {
    pub(crate) fn read() -> Self {
        Self {
            wall: Timestamp::now(),
            monotonic: Instant::now(),
        }
    }
}

/// What is left of a `wait` that began at `since`. It cannot overflow, however long the wait is.
pub(crate) fn time_left(wait: Duration, since: Instant, now: Instant) -> Duration {
    wait.saturating_sub(now.duration_since(since))
}

/// A [`Controller`] that measures intervals, and whose plans therefore get both clocks.
pub(crate) trait TimedController: Send + Sync + 'static {
    const NAME: &'static str;

    fn plan(&self, key: &Key, now: Now, last_failure: Option<&Failure>) -> Plan;
}

/// Makes a [`Controller`] of a [`TimedController`].
pub(crate) struct Timed<C>(pub C);

impl<C: TimedController> Controller for Timed<C> {
    fn name(&self) -> &'static str {
        C::NAME
    }

    fn plan(&self, key: &Key, _: Timestamp, last_failure: Option<&Failure>) -> Plan {
        self.0.plan(key, Now::read(), last_failure)
    }
}
