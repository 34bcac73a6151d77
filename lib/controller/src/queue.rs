//! A deduplicating work queue with delays and per-key retry pauses.
//!
//! A key waits at most once; a key added while it is worked on waits until that work is done, and is then worked on
//! again. The queue is bounded by the number of distinct keys, which is that of the objects they name.
//!
//! At a long interval, the slow pass offers every key of the queue's sources again. It yields to all other keys.
//!
//! Example: `add(a)`, `next() = a`, `add(a)`, `add(a)`: nothing is ready until `done(a)`, then `next() = a` once.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::limits;

/// Who asked for a delay.
#[derive(Clone, Copy, PartialEq)]
enum Origin {
    /// It lasts until it is due.
    Event,
    /// It also ends when the key is next worked on, because that work decides again. Otherwise the key of a deleted
    /// object would stay until the object's deadline, which may be months away.
    Work,
}

/// A time, and a serial number that makes it unique.
type Due = (Instant, u64);

/// Why a key is worked on.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Cause {
    /// It was added, and has waited this long.
    Added(Duration),
    SlowPass,
}

impl Cause {
    pub(crate) fn waited(self) -> Duration {
        match self {
            Self::Added(waited) => waited,
            Self::SlowPass => Duration::ZERO,
        }
    }
}

/// Lists keys for the slow pass.
type Source<K> = Arc<dyn Fn() -> Vec<K> + Send + Sync>;

struct State<K> {
    /// Keys to be worked on now, with the time they have waited since.
    ready: VecDeque<(K, Instant)>,
    /// Keys that have to be worked on: ready, or added again while in work.
    dirty: HashSet<K>,
    in_work: HashSet<K>,
    /// The earliest delay of each key, by time and by key.
    delayed: BTreeMap<Due, K>,
    delayed_until: HashMap<K, (Due, Origin)>,
    serial: u64,
    failures: HashMap<K, u32>,
    adds: u64,
    sources: Vec<Source<K>>,
    pass_period: Duration,
    last_pass: Instant,
    /// The keys that the current slow pass has yet to offer.
    pass: Vec<K>,
}

impl<K: Clone + Eq + Hash> State<K> {
    fn new() -> Self {
        Self {
            ready: VecDeque::new(),
            dirty: HashSet::new(),
            in_work: HashSet::new(),
            delayed: BTreeMap::new(),
            delayed_until: HashMap::new(),
            serial: 0,
            failures: HashMap::new(),
            adds: 0,
            sources: Vec::new(),
            pass_period: limits::SLOW_PASS_PERIOD,
            last_pass: Instant::now(),
            pass: Vec::new(),
        }
    }

    fn add(&mut self, key: K) -> bool {
        if !self.dirty.insert(key.clone()) {
            return false;
        }
        self.adds += 1;
        if self.in_work.contains(&key) {
            return false;
        }
        self.ready.push_back((key, Instant::now()));
        true
    }

    fn add_at(&mut self, key: K, at: Instant, mut origin: Origin) {
        self.serial += 1;
        let mut due = (at, self.serial);
        if let Some((other, other_origin)) = self.delayed_until.get(&key) {
            self.delayed.remove(other);
            due = due.min(*other);
            if *other_origin == Origin::Event {
                origin = Origin::Event;
            }
        }
        self.delayed.insert(due, key.clone());
        self.delayed_until.insert(key, (due, origin));
    }

    /// Moves what is due to ready; when the next one is due.
    fn due(&mut self, now: Instant) -> Option<Instant> {
        loop {
            let first = self.delayed.first_entry()?;
            let (at, _) = *first.key();
            if at > now {
                return Some(at);
            }
            let key = first.remove();
            self.delayed_until.remove(&key);
            self.add(key);
        }
    }

    fn next_pass(&self) -> Option<Instant> {
        (!self.sources.is_empty()).then(|| self.last_pass + self.pass_period)
    }

    /// Whether `key` will be worked on before the next slow pass anyway.
    fn is_expected(&self, key: &K, now: Instant) -> bool {
        let is_soon = |((at, _), origin): &(Due, Origin)| match origin {
            Origin::Work => *at <= now + self.pass_period,
            // A short period must not undercut a delay that a trigger has chosen.
            Origin::Event => *at <= now + self.pass_period.max(limits::SLOW_PASS_PERIOD),
        };
        self.dirty.contains(key) || self.delayed_until.get(key).is_some_and(is_soon)
    }

    fn take_from_pass(&mut self, now: Instant) -> Option<K> {
        while let Some(key) = self.pass.pop() {
            if !self.in_work.contains(&key)
                && !self.failures.contains_key(&key)
                && !self.is_expected(&key, now)
            {
                return Some(key);
            }
        }
        self.pass.shrink_to_fit();
        None
    }

    fn take(&mut self, now: Instant) -> Option<(K, Cause)> {
        let (key, cause) = match self.ready.pop_front() {
            Some((key, since)) => (key, Cause::Added(now.duration_since(since))),
            None => (self.take_from_pass(now)?, Cause::SlowPass),
        };
        if let Some((due, Origin::Work)) = self.delayed_until.get(&key) {
            self.delayed.remove(due);
            self.delayed_until.remove(&key);
        }
        self.dirty.remove(&key);
        self.in_work.insert(key.clone());
        Some((key, cause))
    }

    fn done(&mut self, key: &K) -> bool {
        self.in_work.remove(key);
        let again = self.dirty.contains(key);
        if again {
            self.ready.push_back((key.clone(), Instant::now()));
        }
        again
    }

    fn pause_after_failure(&mut self, key: &K) -> Duration {
        let failures = self.failures.entry(key.clone()).or_insert(0);
        let factor = 2_u32.saturating_pow((*failures).min(30));
        *failures = failures.saturating_add(1);
        limits::RETRY_MIN.saturating_mul(factor).min(limits::RETRY_MAX)
    }
}

/// A queue of keys; clones share it.
pub struct Queue<K> {
    /// Guards everything; held for one operation, never across an await.
    state: Arc<Mutex<State<K>>>,
    changed: Arc<Notify>,
}

impl<K> Clone for Queue<K> {
    fn clone(&self) -> Self {
        Self {
            state: self.state.clone(),
            changed: self.changed.clone(),
        }
    }
}

impl<K: Clone + Eq + Hash> Default for Queue<K> {
    fn default() -> Self {
        Self {
            state: Arc::new(Mutex::new(State::new())),
            changed: Arc::default(),
        }
    }
}

impl<K: Clone + Eq + Hash> Queue<K> {
    /// Has `key` worked on as soon as possible.
    pub fn add(&self, key: K) {
        if self.state.lock().add(key) {
            self.changed.notify_one();
        }
    }

    /// Has `key` worked on after a pause; an earlier time already set is kept.
    pub fn add_after(&self, key: K, pause: Duration) {
        self.delay(key, pause, Origin::Event);
    }

    /// As `add_after`, unless `key` is worked on before that.
    pub(crate) fn revisit_after(&self, key: K, pause: Duration) {
        self.delay(key, pause, Origin::Work);
    }

    /// Has `key` worked on again after a failure, later each time.
    pub fn retry(&self, key: K) {
        let pause = self.state.lock().pause_after_failure(&key);
        self.revisit_after(key, pause);
    }

    fn delay(&self, key: K, pause: Duration, origin: Origin) {
        if pause.is_zero() {
            return self.add(key);
        }
        let at = Instant::now() + pause.min(limits::DELAY_MAX);
        self.state.lock().add_at(key, at, origin);
        self.changed.notify_one();
    }

    /// How often `key` failed since it last succeeded.
    pub fn failures(&self, key: &K) -> u32 {
        self.state.lock().failures.get(key).copied().unwrap_or(0)
    }

    /// Ends the growing of pauses: the key succeeded.
    pub fn forget(&self, key: &K) {
        self.state.lock().failures.remove(key);
    }

    /// The next key; it must be given back with `done`.
    pub async fn next(&self) -> K {
        self.next_waited().await.0
    }

    /// As `next`, with how long the key has waited.
    pub async fn next_waited(&self) -> (K, Duration) {
        let (key, cause) = self.next_with_cause().await;
        (key, cause.waited())
    }

    pub(crate) async fn next_with_cause(&self) -> (K, Cause) {
        loop {
            let now = Instant::now();
            let due = {
                let mut state = self.state.lock();
                let due = state.due(now);
                if let Some(next) = state.take(now) {
                    if !state.ready.is_empty() {
                        self.changed.notify_one();
                    }
                    return next;
                }
                if state.next_pass().is_some_and(|at| at <= now) {
                    state.last_pass = now;
                    let sources = state.sources.clone();
                    // Triggers add keys while they hold their cache, so a cache is not read under this lock.
                    state.pass =
                        MutexGuard::unlocked(&mut state, || sources.iter().flat_map(|keys| keys()).collect());
                    continue;
                }
                due.into_iter().chain(state.next_pass()).min()
            };
            match due {
                None => self.changed.notified().await,
                Some(at) => tokio::select! {
                    () = self.changed.notified() => {}
                    () = tokio::time::sleep_until(at) => {}
                },
            }
        }
    }

    /// Has the slow pass offer the keys that `keys` lists from a cache.
    pub fn add_source(&self, keys: impl Fn() -> Vec<K> + Send + Sync + 'static) {
        self.state.lock().sources.push(Arc::new(keys));
        self.changed.notify_one();
    }

    /// Sets the interval between slow passes, which is ten minutes by default.
    pub fn set_slow_pass_period(&self, period: Duration) {
        self.state.lock().pass_period = period.clamp(limits::TRIGGER_DELAY_MAX, limits::DELAY_MAX);
        self.changed.notify_one();
    }

    /// Whether `key`, which is being worked on, has been added again or will be soon.
    pub(crate) fn is_triggered(&self, key: &K) -> bool {
        self.state.lock().is_expected(key, Instant::now())
    }

    /// Ends the work on a key.
    pub fn done(&self, key: &K) {
        if self.state.lock().done(key) {
            self.changed.notify_one();
        }
    }

    /// Keys ready to be worked on.
    pub fn depth(&self) -> usize {
        self.state.lock().ready.len()
    }

    /// Keys accepted since the start.
    pub fn adds(&self) -> u64 {
        self.state.lock().adds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(state: &mut State<char>) -> Option<char> {
        state.take(Instant::now()).map(|(key, _)| key)
    }

    #[test]
    fn key_is_not_processed_concurrently() {
        let mut state = State::new();
        assert!(state.add('a'));
        assert!(!state.add('a'), "already waiting");
        assert_eq!(taken(&mut state), Some('a'));
        assert!(!state.add('a'));
        assert_eq!(taken(&mut state), None);
        assert!(state.done(&'a'));
        assert_eq!(taken(&mut state), Some('a'));
        assert!(!state.done(&'a'));
        assert_eq!(taken(&mut state), None);
    }

    #[test]
    fn the_earliest_delay_wins() {
        let start = Instant::now();
        let at = |s| start + Duration::from_secs(s);
        let mut state = State::new();
        state.add_at('a', at(5), Origin::Event);
        state.add_at('a', at(3), Origin::Event);
        state.add_at('a', at(9), Origin::Event);
        state.add_at('b', at(7), Origin::Event);
        assert_eq!(state.due(at(0)), Some(at(3)));
        assert_eq!(state.due(at(3)), Some(at(7)));
        assert_eq!(taken(&mut state), Some('a'));
        assert_eq!(state.due(at(7)), None);
        assert_eq!(taken(&mut state), Some('b'));
        assert!(state.delayed.is_empty() && state.delayed_until.is_empty());
    }

    #[test]
    fn work_cancels_only_delays_that_no_event_asked_for() {
        use Origin::{Event, Work};
        let start = Instant::now();
        let at = |s| start + Duration::from_secs(s);
        for (delays, expected) in [
            (&[(5, Work)][..], None),
            (&[(5, Work), (3, Work)], None),
            (&[(5, Event)], Some(at(5))),
            (&[(5, Event), (3, Work)], Some(at(3))),
            (&[(3, Work), (5, Event)], Some(at(3))),
        ] {
            let mut state = State::new();
            for (second, origin) in delays {
                state.add_at('a', at(*second), *origin);
            }
            state.add('a');
            assert_eq!(taken(&mut state), Some('a'));
            assert_eq!(state.due(start), expected);
            assert_eq!(state.delayed_until.len(), usize::from(expected.is_some()));
        }
    }

    #[test]
    fn slow_pass_yields_to_added_keys_and_skips_those_that_are_expected() {
        let now = Instant::now();
        let mut state = State::new();
        state.add('w');
        assert_eq!(taken(&mut state), Some('w'));
        state.add('a');
        state.pause_after_failure(&'f');
        state.add_at('s', now + state.pass_period / 2, Origin::Work);
        state.add_at('l', now + state.pass_period * 2, Origin::Work);
        state.pass = vec!['w', 'a', 'f', 's', 'l', 'i'];
        let offered = std::iter::from_fn(|| state.take(now));
        let offered: Vec<_> = offered
            .map(|(key, cause)| (key, cause == Cause::SlowPass))
            .collect();
        assert_eq!(offered, [('a', false), ('i', true), ('l', true)]);
    }

    #[test]
    fn pauses_double_up_to_a_bound() {
        let mut state = State::new();
        let pauses: Vec<u128> = (0..3)
            .map(|_| state.pause_after_failure(&'a').as_millis())
            .collect();
        assert_eq!(pauses, [5, 10, 20]);
        (0..40).for_each(|_| {
            state.pause_after_failure(&'a');
        });
        assert_eq!(state.pause_after_failure(&'a'), limits::RETRY_MAX);
        assert_eq!(state.pause_after_failure(&'b'), limits::RETRY_MIN);
    }
}
