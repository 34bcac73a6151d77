//! Derives pressure conditions and the need to evict from thresholds and observations. Pure.

use crate::settings::thresholds::{Left, Signal, Threshold, Thresholds};
use std::collections::BTreeMap;
use std::time::Duration;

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

/// Where a signal is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    Node,
    /// The memory of the `kubepods` cgroup. Only hard thresholds apply.
    Pods,
    /// A file system that holds only writable layers. The thresholds of nodefs apply.
    Containers,
}

impl Scope {
    /// The name of a signal in this scope, for metrics and logs.
    pub(crate) fn signal_name(self, signal: Signal) -> &'static str {
        match (self, signal) {
            (Self::Pods, Signal::Memory) => "allocatableMemory.available",
            (Self::Containers, Signal::NodeFs) => "containerfs.available",
            (Self::Containers, Signal::NodeFsInodes) => "containerfs.inodesFree",
            _ => Signal::names()[signal as usize],
        }
    }

    /// Whether the threshold applies here and is crossed.
    pub(crate) fn crosses(self, threshold: &Threshold, left: &Left, resolving: bool) -> bool {
        let (_, total) = left.of(threshold.signal);
        // No eviction could satisfy a threshold that is as large as the pods' whole share.
        let applies = self != Self::Pods || (threshold.grace.is_none() && threshold.least(total) < total);
        applies && threshold.is_crossed(left, resolving)
    }
}

/// A shortage, with its place and size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Deficit {
    pub shortage: Shortage,
    pub scope: Scope,
    /// How much must be freed, including `evictionMinimumReclaim`.
    pub missing: u64,
    /// The time since the threshold was first seen crossed.
    pub age: Duration,
}

/// The history of crossed thresholds. Its times are readings of a monotonic clock.
#[derive(Debug, Default)]
pub struct Pressure {
    /// Since when a threshold is crossed, by its index and scope.
    since: BTreeMap<(usize, Scope), Duration>,
    /// When a signal was last crossed.
    crossed: BTreeMap<Signal, Duration>,
}

impl Pressure {
    /// Evaluates one observation, in which a total of zero means that a signal was not measured.
    /// Returns the conditions, and the deficits that are due: hard ones first, and memory before disks.
    pub(crate) fn observe(
        &mut self,
        thresholds: &Thresholds,
        observed: &[(Scope, Left)],
        now: Duration,
    ) -> (Conditions, Vec<Deficit>) {
        let (earlier, mut deficits) = (std::mem::take(&mut self.since), Vec::new());
        for (index, threshold) in thresholds.all.iter().enumerate() {
            let is_due = |since| now.saturating_sub(since) >= threshold.grace.unwrap_or_default();
            for (scope, left) in observed {
                let before = earlier.get(&(index, *scope)).copied();
                if !scope.crosses(threshold, left, before.is_some_and(is_due)) {
                    continue;
                }
                let since = before.unwrap_or(now);
                self.since.insert((index, *scope), since);
                self.crossed.insert(threshold.signal, now);
                if is_due(since) {
                    deficits.push(deficit(threshold, *scope, left, now.saturating_sub(since)));
                }
            }
        }
        self.crossed
            .retain(|_, at| *at == now || now.saturating_sub(*at) < thresholds.transition);
        deficits.sort_by_key(|deficit| (!deficit.shortage.hard, deficit.shortage.signal, deficit.scope));
        (self.conditions(), deficits)
    }

    fn conditions(&self) -> Conditions {
        Conditions {
            memory: self.crossed.contains_key(&Signal::Memory),
            disk: self.crossed.keys().any(|signal| signal.is_disk()),
            pids: self.crossed.contains_key(&Signal::Pids),
        }
    }
}

fn deficit(threshold: &Threshold, scope: Scope, left: &Left, age: Duration) -> Deficit {
    let (available, total) = left.of(threshold.signal);
    let shortage = Shortage {
        signal: threshold.signal,
        least: threshold.least(total),
        available,
        hard: threshold.grace.is_none(),
    };
    Deficit {
        shortage,
        scope,
        missing: threshold.target(total).saturating_sub(available),
        age,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::file;
    use serde_json::{Value, json};

    /// Megabytes of memory left at each time, and what follows: pressure, and what pods have to go for.
    #[test]
    fn pressure_has_a_memory() {
        let file = json!({
            "evictionHard": {"memory.available": "100Mi"},
            "evictionSoft": {"memory.available": "300Mi"},
            "evictionSoftGracePeriod": {"memory.available": "1m"},
            "evictionMinimumReclaim": {"memory.available": "50Mi"},
        });
        let thresholds = Thresholds::from_file(&file::typed(file).unwrap().0).unwrap();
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
            let (conditions, deficits) =
                pressure.observe(&thresholds, &[(Scope::Node, left)], Duration::from_secs(second));
            let shortage = deficits
                .first()
                .map(|it| (it.shortage.least >> 20, it.shortage.hard));
            assert_eq!((conditions.memory, shortage), (memory, expected), "at {second} s");
        }
    }

    /// The signal and the missing amount of each deficit at the first observation.
    fn due(file: Value, observed: &[(Scope, Left)]) -> (Conditions, Vec<(&'static str, u64)>) {
        let thresholds = Thresholds::from_file(&file::typed(file).unwrap().0).unwrap();
        let (conditions, deficits) = Pressure::default().observe(&thresholds, observed, Duration::ZERO);
        let named = |it: &Deficit| (it.scope.signal_name(it.shortage.signal), it.missing);
        (conditions, deficits.iter().map(named).collect())
    }

    fn left(memory_bytes: (u64, u64), threads: (u64, u64)) -> Left {
        Left {
            memory_bytes,
            threads,
            ..Left::default()
        }
    }

    #[test]
    fn hard_memory_threshold_applies_to_the_pods_cgroup() {
        let file = json!({
            "evictionHard": {"memory.available": "10%", "pid.available": "100"},
            "evictionSoft": {"memory.available": "200"},
            "evictionSoftGracePeriod": {"memory.available": "0s"},
            "evictionMinimumReclaim": {"memory.available": "5"},
        });
        let node = (Scope::Node, left((5000, 8000), (5000, 8000)));
        let of_pods = |memory| due(file.clone(), &[node, (Scope::Pods, left(memory, (0, 0)))]);
        assert_eq!(of_pods((70, 700)), (Conditions::default(), vec![]));
        let (conditions, deficits) = of_pods((69, 700));
        assert!(conditions.memory && !conditions.pids && !conditions.disk);
        assert_eq!(deficits, [("allocatableMemory.available", 6)]);
        // An unmeasured cgroup is not short.
        assert_eq!(of_pods((0, 0)), (Conditions::default(), vec![]));
        // No eviction could satisfy a threshold that exceeds the pods' whole share.
        let large = json!({"evictionHard": {"memory.available": "700"}});
        assert_eq!(due(large, &[node, (Scope::Pods, left((69, 700), (0, 0)))]).1, []);
    }

    #[test]
    fn hard_disk_threshold_precedes_a_soft_memory_threshold() {
        let file = json!({
            "evictionHard": {"nodefs.available": "10%"},
            "evictionSoft": {"memory.available": "200"},
            "evictionSoftGracePeriod": {"memory.available": "0s"},
        });
        let mut containers = Left::default();
        (containers.nodefs.bytes, containers.nodefs.bytes_available) = (1000, 70);
        let observed = [
            (Scope::Node, left((150, 8000), (0, 0))),
            (Scope::Containers, containers),
        ];
        let expected = [("containerfs.available", 30), ("memory.available", 50)];
        assert_eq!(due(file, &observed).1, expected);
    }
}
