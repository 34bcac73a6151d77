//! Which results of a probe count, and when it runs before its period has passed. Pure.
//!
//! Upstream's timers run independently of the container, so its first probe comes up to a period after the initial
//! delay. Ours comes at once, which makes starts fast but must not cost the container any time.

use super::Type;
use std::time::Duration;

/// Upstream probes an unready container at each sync of its pod: soon after a change, and then about once a minute.
const UNREADY_FIRST_PAUSE: Duration = Duration::from_secs(1);
const UNREADY_PAUSE: Duration = Duration::from_secs(60);

/// The state of one probe of one container instance.
pub(super) struct Pace {
    type_: Type,
    has_run: bool,
    is_ready: bool,
    /// Whether the early probe after a start or a loss of readiness is still to come.
    has_changed: bool,
}

impl Pace {
    pub(super) fn new(type_: Type, is_ready: bool) -> Self {
        Self {
            type_,
            has_run: false,
            is_ready,
            has_changed: true,
        }
    }

    /// Whether a result counts. A failure of the first probe never contributes to a kill.
    pub(super) fn counts(&mut self, is_success: bool) -> bool {
        std::mem::replace(&mut self.has_run, true) || is_success || self.type_ == Type::Readiness
    }

    /// The longest pause before the next probe, after one that gave this verdict. `None` leaves it to the period.
    pub(super) fn pause_after(&mut self, verdict: Option<bool>) -> Option<Duration> {
        self.is_ready = verdict.unwrap_or(self.is_ready);
        let has_changed = std::mem::replace(&mut self.has_changed, self.is_ready);
        let pause = if has_changed {
            UNREADY_FIRST_PAUSE
        } else {
            UNREADY_PAUSE
        };
        (self.type_ == Type::Readiness && !self.is_ready).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_failure_does_not_count_toward_a_kill() {
        for (type_, counts) in [
            (Type::Liveness, false),
            (Type::Startup, false),
            (Type::Readiness, true),
        ] {
            let mut pace = Pace::new(type_, false);
            assert_eq!([pace.counts(false), pace.counts(false)], [counts, true]);
            assert!(Pace::new(type_, false).counts(true));
        }
    }

    #[test]
    fn unready_container_is_probed_soon_and_then_each_minute() {
        let mut pace = Pace::new(Type::Readiness, false);
        let verdicts = [None, None, Some(true), None, Some(false), None];
        let pauses = verdicts.map(|verdict| pace.pause_after(verdict).map(|pause| pause.as_secs()));
        assert_eq!(pauses, [Some(1), Some(60), None, None, Some(1), Some(60)]);
        assert_eq!(Pace::new(Type::Liveness, false).pause_after(None), None);
    }
}
