//! Derives pressure conditions and the need to evict from thresholds and observations. Pure.

use crate::settings::thresholds::{Left, Signal, Threshold, Thresholds};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// The node's conditions that come from thresholds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    pub memory: bool,
    pub disk: bool,
    pub pids: bool,
}

/// A crossed threshold that requires an eviction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub signal: Signal,
    /// The least there may be.
    pub least: u64,
    pub available: u64,
    /// It cannot wait for a pod's own grace period.
    pub hard: bool,
}

/// The history of crossed thresholds.
#[derive(Debug, Default)]
pub struct Pressure {
    /// Since when there is less than a threshold, by its place among all.
    since: BTreeMap<usize, Timestamp>,
    /// When a signal was last crossed.
    crossed: BTreeMap<Signal, Timestamp>,
}

impl Pressure {
    /// Evaluates one observation.
    pub fn look(
        &mut self,
        thresholds: &Thresholds,
        left: &Left,
        now: Timestamp,
    ) -> (Conditions, Option<Shortage>) {
        let mut since = BTreeMap::new();
        for (place, threshold) in thresholds.all.iter().enumerate() {
            let before = self.since.get(&place).copied();
            let resolving = before.is_some_and(|at| is_due(threshold, at, now));
            if threshold.is_crossed(left, resolving) {
                since.insert(place, before.unwrap_or(now));
                self.crossed.insert(threshold.signal, now);
            }
        }
        self.since = since;
        self.crossed
            .retain(|_, at| *at == now || lasts(*at, now) < seconds(thresholds.transition));
        let due = self.since.iter().filter_map(|(place, at)| {
            let threshold = thresholds.all.get(*place)?;
            is_due(threshold, *at, now).then_some(threshold)
        });
        let most_urgent = due.min_by_key(|threshold| (threshold.signal, threshold.grace.is_some()));
        (
            self.conditions(),
            most_urgent.map(|threshold| shortage(threshold, left)),
        )
    }

    fn conditions(&self) -> Conditions {
        Conditions {
            memory: self.crossed.contains_key(&Signal::Memory),
            disk: self.crossed.keys().any(|signal| signal.is_disk()),
            pids: self.crossed.contains_key(&Signal::Pids),
        }
    }
}

fn shortage(threshold: &Threshold, left: &Left) -> Shortage {
    let (available, total) = left.of(threshold.signal);
    Shortage {
        signal: threshold.signal,
        least: threshold.least(total),
        available,
        hard: threshold.grace.is_none(),
    }
}

fn is_due(threshold: &Threshold, since: Timestamp, now: Timestamp) -> bool {
    threshold
        .grace
        .is_none_or(|grace| lasts(since, now) >= seconds(grace))
}

fn lasts(since: Timestamp, now: Timestamp) -> SignedDuration {
    now.duration_since(since)
}

fn seconds(duration: std::time::Duration) -> SignedDuration {
    SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::file;
    use serde_json::json;

    /// Megabytes of memory left at each time, and what follows: pressure, and what pods have to go for.
    #[test]
    fn pressure_has_a_memory() {
        let file = json!({
            "evictionHard": {"memory.available": "100Mi"},
            "evictionSoft": {"memory.available": "300Mi"},
            "evictionSoftGracePeriod": {"memory.available": "1m"},
            "evictionMinimumReclaim": {"memory.available": "50Mi"},
        });
        let thresholds = Thresholds::new(&file::typed(file).unwrap().0).unwrap();
        let mut pressure = Pressure::default();
        for (second, megabytes, memory, expected) in [
            (0, 500, false, None),
            // Below the soft threshold: pressure at once, but no eviction for a minute.
            (10, 299, true, None),
            (69, 299, true, None),
            (70, 299, true, Some((300, false))),
            // Enough for the threshold, not for what is to be reclaimed.
            (80, 349, true, Some((300, false))),
            (90, 350, true, None),
            // The condition outlasts its cause by five minutes.
            (379, 350, true, None),
            (380, 350, false, None),
            (390, 99, true, Some((100, true))),
        ] {
            let left = Left {
                memory_bytes: (megabytes << 20, 8 << 30),
                ..Left::default()
            };
            let (conditions, shortage) =
                pressure.look(&thresholds, &left, Timestamp::from_second(second).unwrap());
            let shortage = shortage.map(|shortage| (shortage.least >> 20, shortage.hard));
            assert_eq!((conditions.memory, shortage), (memory, expected), "at {second} s");
        }
    }
}
