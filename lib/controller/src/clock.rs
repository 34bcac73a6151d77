//! The two clocks of a plan.
//!
//! The wall clock can be stepped, and a stored time includes periods in which no controller ran. A controller that
//! waits before it acts therefore notes when it first saw the cause, on a monotonic clock. That clock also leaves out
//! the time for which the process was stopped, as by a signal or with its virtual machine.

use std::sync::LazyLock;
use std::time::Instant;

use jiff::Timestamp;
use parking_lot::Mutex;

use crate::limits::{CLOCK_GAP_MAX, CLOCK_TICK};

static CLOCK: LazyLock<Mutex<RunningTime>> = LazyLock::new(|| {
    std::thread::spawn(|| {
        loop {
            std::thread::sleep(CLOCK_TICK);
            Now::monotonic();
        }
    });
    Mutex::new(RunningTime::new(Instant::now()))
});

/// The present on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// For times that are written to objects, or compared with those in them.
    pub wall: Timestamp,
    /// For every interval that this process measures. It must not be compared with `Instant::now()`.
    pub monotonic: Instant,
}

impl Now {
    /// Reads both clocks.
    pub fn read() -> Self {
        Self {
            wall: Timestamp::now(),
            monotonic: Self::monotonic(),
        }
    }

    /// Reads the monotonic clock.
    pub fn monotonic() -> Instant {
        CLOCK.lock().advance(Instant::now())
    }
}

/// A clock that stands still during long gaps between its readings.
struct RunningTime {
    read_at: Instant,
    shown: Instant,
}

impl RunningTime {
    fn new(now: Instant) -> Self {
        Self {
            read_at: now,
            shown: now,
        }
    }

    fn advance(&mut self, now: Instant) -> Instant {
        self.shown += now.duration_since(self.read_at).min(CLOCK_GAP_MAX);
        self.read_at = now;
        self.shown
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn leaves_out_the_time_of_a_stop() {
        let start = Instant::now();
        let mut clock = RunningTime::new(start);
        let shown = [1, 2, 302, 303]
            .map(|second| (clock.advance(start + Duration::from_secs(second)) - start).as_secs());
        assert_eq!(shown, [1, 2, 5, 6]);
    }
}
