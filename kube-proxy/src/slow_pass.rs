//! When the slow pass runs, and when it lists the tables. Pure.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{LISTING_PAUSE_FACTOR, RETRY, SLOW_PASS_INTERVAL};

pub(crate) struct Schedule {
    pub due: Instant,
    /// Starts short and doubles, because firewalls and other programs start together with kube-proxy.
    interval: Duration,
    /// Some program has changed some table since the last listing.
    has_rules_changed: bool,
    earliest_listing: Instant,
}

impl Schedule {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            due: now + RETRY,
            interval: RETRY,
            has_rules_changed: true,
            earliest_listing: now,
        }
    }

    pub(crate) fn rules_changed(&mut self) {
        self.has_rules_changed = true;
    }

    pub(crate) fn wants_listing(&self, now: Instant) -> bool {
        self.has_rules_changed && now >= self.earliest_listing
    }

    /// Records a listing. A failed one is repeated.
    pub(crate) fn listed(&mut self, began: Instant, now: Instant, succeeded: bool) {
        self.has_rules_changed = !succeeded;
        self.earliest_listing = now + (now - began) * LISTING_PAUSE_FACTOR;
    }

    pub(crate) fn passed(&mut self, now: Instant) {
        self.interval = (self.interval * 2).min(SLOW_PASS_INTERVAL);
        self.due = now + self.interval;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_only_after_a_change_and_large_tables_less_often() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut schedule = Schedule::new(start);
        schedule.listed(at(0), at(2), true);
        assert!(!schedule.wants_listing(at(1000)));
        schedule.rules_changed();
        assert!(!schedule.wants_listing(at(201)));
        assert!(schedule.wants_listing(at(202)));
        schedule.listed(at(202), at(202), false);
        assert!(schedule.wants_listing(at(232)));
    }
}
