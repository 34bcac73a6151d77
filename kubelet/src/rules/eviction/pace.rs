//! Decides whether the next eviction must wait for earlier removals. Pure; times are readings of a monotonic clock.

use super::pressure::{Deficit, Scope};
use crate::settings::limits;
use crate::settings::thresholds::Signal;
use std::collections::BTreeMap;
use std::time::Duration;

const HARD_GRACE: Duration = Duration::from_secs(limits::EVICTION_GRACE_S.unsigned_abs());
/// How often the wait for a victim doubles while earlier ones are stuck.
const DOUBLINGS_MAX: usize = 4;

/// An eviction whose pod has not yet released its resources.
#[derive(Debug)]
struct Victim {
    /// The end of its grace period.
    kill_at: Duration,
    /// How long after that the eviction counts as failed.
    timeout: Duration,
    is_stuck: bool,
}

/// What to do about a deficit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Cut the grace period of the victims with these uids.
    Shorten(Vec<String>),
    /// A victim has yet to release its resources.
    AwaitVictim,
    /// The measurements do not yet show the effect of a removal.
    AwaitFigures,
    Evict,
}

/// The evictions and removals whose result is not known yet.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// By pod uid.
    victims: BTreeMap<String, Victim>,
    /// When a victim last released its resources.
    released_at: Option<Duration>,
    /// When files were last removed.
    removed_at: Option<Duration>,
    /// Since when the next eviction has waited for figures.
    held_since: Option<Duration>,
    /// The highest availability of each disk signal during that wait, and when it last rose.
    highest: BTreeMap<(Scope, Signal), (u64, Option<Duration>)>,
}

impl Pace {
    /// Records an eviction, or the shorter grace period of a victim.
    pub(crate) fn note_eviction(&mut self, uid: &str, grace_s: i64, now: Duration) {
        let stuck = self.victims.values().filter(|victim| victim.is_stuck).count();
        let victim = Victim {
            kill_at: now.saturating_add(Duration::from_secs(grace_s.unsigned_abs())),
            timeout: limits::EVICTION_KILL_DELAY + limits::EVICTION_WAIT * (1 << stuck.min(DOUBLINGS_MAX)),
            is_stuck: false,
        };
        self.victims.insert(uid.to_owned(), victim);
        self.end_wait();
    }

    /// Records that a victim has released its resources.
    pub(crate) fn note_release(&mut self, uid: &str, now: Duration) {
        self.victims.remove(uid);
        (self.released_at, self.removed_at) = (Some(now), Some(now));
        self.end_wait();
    }

    /// Records that containers, volumes or images are being removed.
    pub(crate) fn note_removal(&mut self, now: Duration) {
        self.removed_at = Some(now);
    }

    /// Records that no deficit is left to wait with.
    pub(crate) fn end_wait(&mut self) {
        self.held_since = None;
        self.highest.clear();
    }

    pub(crate) fn is_victim(&self, uid: &str) -> bool {
        self.victims.contains_key(uid)
    }

    /// Whether a victim should have been killed by now.
    pub(crate) fn has_late_victim(&self, now: Duration) -> bool {
        let is_late = |victim: &Victim| now.saturating_sub(victim.kill_at) >= limits::EVICTION_KILL_DELAY;
        self.victims
            .values()
            .any(|victim| is_late(victim) && !victim.is_stuck)
    }

    /// Marks the evictions that have timed out, and returns their uids once.
    pub(crate) fn take_timeouts(&mut self, now: Duration) -> Vec<String> {
        let mut uids = Vec::new();
        for (uid, victim) in &mut self.victims {
            if !victim.is_stuck && now.saturating_sub(victim.kill_at) >= victim.timeout {
                victim.is_stuck = true;
                uids.push(uid.clone());
            }
        }
        uids
    }

    /// `is_running` tells whether a pod still has containers to stop. `is_outdated` says that the pods' usage was
    /// measured before the shortage began.
    pub(crate) fn next_step(
        &mut self,
        deficit: &Deficit,
        is_running: impl Fn(&str) -> bool,
        is_outdated: bool,
        now: Duration,
    ) -> Step {
        let hard = deficit.shortage.hard;
        let slow = self
            .victims
            .iter()
            .filter(|(_, victim)| hard && victim.kill_at > now + HARD_GRACE);
        let slow = Vec::from_iter(slow.map(|(uid, _)| uid.clone()));
        if !slow.is_empty() {
            return Step::Shorten(slow);
        }
        // Only a hard threshold justifies another victim while one that cannot be killed still runs.
        let blocks = |(uid, victim): (&String, &Victim)| !victim.is_stuck || (!hard && is_running(uid));
        if self.victims.iter().any(blocks) {
            return Step::AwaitVictim;
        }
        let is_disk = deficit.shortage.signal.is_disk();
        let (changed_at, settle) = match is_disk {
            true => (self.removed_at, limits::EVICTION_DISK_SETTLE),
            false => (self.released_at, limits::EVICTION_RECHECK),
        };
        let is_recent = |at: Duration| now.saturating_sub(at) < settle;
        // A cleanup that never ends must not switch eviction off.
        let may_wait = now.saturating_sub(*self.held_since.get_or_insert(now)) < limits::EVICTION_WAIT;
        let is_pending = is_outdated || changed_at.is_some_and(is_recent);
        let is_rising = is_disk && self.last_rise(deficit, now).is_some_and(is_recent);
        match (may_wait && is_pending) || is_rising {
            true => Step::AwaitFigures,
            false => Step::Evict,
        }
    }

    /// When the availability last passed its highest value by a hundredth of the deficit.
    fn last_rise(&mut self, deficit: &Deficit, now: Duration) -> Option<Duration> {
        let available = deficit.shortage.available;
        let key = (deficit.scope, deficit.shortage.signal);
        let (highest, rose_at) = self.highest.entry(key).or_insert((available, None));
        if available.saturating_sub(*highest) > deficit.missing / 100 {
            (*highest, *rose_at) = (available, Some(now));
        }
        *rose_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::eviction::pressure::Shortage;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn deficit(signal: Signal, hard: bool, available: u64) -> Deficit {
        let shortage = Shortage {
            signal,
            least: 1000,
            available,
            hard,
        };
        Deficit {
            shortage,
            scope: Scope::Node,
            missing: 1000 - available,
            age: Duration::ZERO,
        }
    }

    /// The step for a memory threshold while all victims still run.
    fn step(pace: &mut Pace, hard: bool, seconds: u64) -> Step {
        pace.take_timeouts(at(seconds));
        pace.next_step(&deficit(Signal::Memory, hard, 0), |_| true, false, at(seconds))
    }

    fn disk_step(pace: &mut Pace, available: u64, is_outdated: bool, seconds: u64) -> Step {
        pace.next_step(
            &deficit(Signal::ImageFs, true, available),
            |_| false,
            is_outdated,
            at(seconds),
        )
    }

    #[test]
    fn soft_eviction_takes_no_second_victim_while_the_first_runs() {
        let mut pace = Pace::default();
        pace.note_eviction("first", 600, at(0));
        for seconds in [1, 70, 599, 700, 100_000] {
            assert_eq!(step(&mut pace, false, seconds), Step::AwaitVictim);
        }
        pace.note_release("first", at(100_000));
        assert_eq!(step(&mut pace, false, 100_000), Step::AwaitFigures);
        assert_eq!(step(&mut pace, false, 100_002), Step::Evict);
    }

    #[test]
    fn hard_threshold_first_shortens_the_victims_grace_period() {
        let mut pace = Pace::default();
        pace.note_eviction("first", i64::MAX, at(0));
        assert_eq!(step(&mut pace, true, 100), Step::Shorten(vec!["first".into()]));
        pace.note_eviction("first", limits::EVICTION_GRACE_S, at(100));
        assert_eq!(step(&mut pace, true, 100), Step::AwaitVictim);
        assert!(!pace.has_late_victim(at(105)) && pace.has_late_victim(at(106)));
    }

    #[test]
    fn each_stuck_victim_doubles_the_wait_for_the_next() {
        let (mut pace, mut evicted_at) = (Pace::default(), Vec::new());
        for seconds in 0..300 {
            if step(&mut pace, true, seconds) == Step::Evict {
                pace.note_eviction(&seconds.to_string(), 1, at(seconds));
                evicted_at.push(seconds);
            }
        }
        assert_eq!(evicted_at, [0, 36, 102, 228]);
    }

    #[test]
    fn waits_until_freed_space_stops_appearing() {
        let mut pace = Pace::default();
        pace.note_removal(at(0));
        assert_eq!(disk_step(&mut pace, 0, false, 0), Step::AwaitFigures);
        for round in 1..10 {
            assert_eq!(
                disk_step(&mut pace, 50 * round, false, 9 * round),
                Step::AwaitFigures
            );
        }
        assert_eq!(disk_step(&mut pace, 400, false, 86), Step::AwaitFigures);
        assert_eq!(disk_step(&mut pace, 451, false, 91), Step::Evict);
    }

    #[test]
    fn unfinished_cleanup_delays_only_disk_evictions_and_not_for_ever() {
        let mut pace = Pace::default();
        for seconds in 0..=30 {
            pace.note_removal(at(seconds));
            let expected = if seconds < 30 {
                Step::AwaitFigures
            } else {
                Step::Evict
            };
            assert_eq!(disk_step(&mut pace, 0, false, seconds), expected);
            assert_eq!(step(&mut pace, true, seconds), Step::Evict);
        }
    }

    #[test]
    fn waits_for_figures_that_are_newer_than_the_shortage() {
        let mut pace = Pace::default();
        assert_eq!(disk_step(&mut pace, 0, true, 0), Step::AwaitFigures);
        assert_eq!(disk_step(&mut pace, 0, false, 2), Step::Evict);
    }
}
