//! Paces the watch of a custom resource that answers 404. Its CRD is either new, or too old to have our version.

use std::time::Duration;

use crate::limits::{SLOW_PASS_INTERVAL, UNSERVED_PAUSE_MIN, UNSERVED_PAUSE_REPORTED};

/// The 404s since the last answer or the last change of the CRD.
#[derive(Default)]
pub(super) struct Unserved {
    pause: Duration,
}

impl Unserved {
    /// Counts a 404. Returns the pause before the next attempt, and whether to warn now.
    pub(super) fn count(&mut self) -> (Duration, bool) {
        let previous = self.pause;
        self.pause = (previous * 2).clamp(UNSERVED_PAUSE_MIN, SLOW_PASS_INTERVAL);
        let warns = previous < UNSERVED_PAUSE_REPORTED && self.pause >= UNSERVED_PAUSE_REPORTED;
        (self.pause, warns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_once_and_slows_down_to_the_slow_pass() {
        let mut unserved = Unserved::default();
        let steps = Vec::from_iter((0..20).map(|_| unserved.count()));
        assert_eq!(steps[0], (UNSERVED_PAUSE_MIN, false));
        assert_eq!(steps[19], (SLOW_PASS_INTERVAL, false));
        assert_eq!(steps.iter().filter(|(_, warns)| *warns).count(), 1);
    }
}
