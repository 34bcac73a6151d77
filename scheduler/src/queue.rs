//! Pods that wait to be scheduled: ready now (by priority, then age), backing off, refused until something changes,
//! or gated.
//!
//! Pure: the time is given, in milliseconds of a clock that never goes back. Invariant: a pod is in exactly one sub-queue,
//! which its entry names.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use crate::framework::plugins::{PLUGINS, PluginSet, Row};
pub use crate::model::Millis;
use crate::model::class::Requirements;
use crate::model::hint::Change;
use crate::model::pod::{Pod, Uid};

/// Backoff of pods that failed, doubling from the first to the second.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    pub initial: Duration,
    pub max: Duration,
    /// How long a refused pod waits at most before it is tried without a hint.
    pub unschedulable_max: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            initial: Duration::from_secs(1),
            max: Duration::from_secs(10),
            unschedulable_max: crate::limits::UNSCHEDULABLE_MAX,
        }
    }
}

impl Backoff {
    fn after(&self, attempts: u32) -> Millis {
        let initial = self.initial.as_millis() as u64;
        let doubled = initial.saturating_mul(1 << attempts.saturating_sub(1).min(32));
        doubled.min(self.max.as_millis() as u64)
    }
}

/// Why a pod is put back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// These plugins refused it.
    Refused(PluginSet),
    /// Something failed that may work the next time.
    Error,
}

/// A waiting pod.
#[derive(Clone, Debug)]
struct Entry {
    pod: Arc<Pod>,
    attempts: u32,
    /// Taken when it arrives, and again when an attempt fails, so that pods that keep failing starve no others.
    turn: u64,
    first_seen: Millis,
    /// When its last attempt failed.
    failed_at: Millis,
    refused_by: PluginSet,
    sub_queue: SubQueue,
}

impl Entry {
    fn rank(&self) -> Rank {
        (Reverse(self.pod.class.priority), self.turn)
    }
}

/// The times say when the pod leaves the sub-queue by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubQueue {
    Active,
    /// Woken during its backoff. It may go early when no pod is active.
    Woken(Millis),
    /// Backing off after an error.
    Backoff(Millis),
    Unschedulable(Millis),
    Gated,
}

/// The smallest goes first.
type Rank = (Reverse<i32>, u64);

/// Why a pod is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// It is new, a change has woken it, or its last attempt ended with an error.
    Event,
    /// It was refused long ago, and no change has woken it since.
    SlowPass,
}

/// A pod taken from the queue.
#[derive(Clone, Debug)]
pub struct Popped {
    pub pod: Arc<Pod>,
    pub attempts: u32,
    pub first_seen: Millis,
}

/// The queue.
#[derive(Debug, Default)]
pub struct Queue {
    backoff: Backoff,
    entries: HashMap<Uid, Entry>,
    active: BTreeSet<(Rank, Uid)>,
    woken: BTreeSet<(Rank, Uid)>,
    /// Also has the pods of `woken`.
    backing_off: BTreeSet<(Millis, Uid)>,
    unschedulable: BTreeSet<(Millis, Uid)>,
    last_turn: u64,
}

/// Pods per sub-queue, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Depths {
    pub active: usize,
    pub backoff: usize,
    pub unschedulable: usize,
    pub gated: usize,
}

impl Queue {
    /// A queue with this backoff.
    pub fn new(backoff: Backoff) -> Self {
        Self {
            backoff,
            ..Self::default()
        }
    }

    /// A pending pod appeared or changed.
    pub fn upsert(&mut self, pod: Arc<Pod>, gated: bool, now: Millis) {
        let mut entry = self.take(&pod.uid).unwrap_or_else(|| Entry {
            pod: pod.clone(),
            attempts: 0,
            turn: self.next_turn(),
            first_seen: now,
            failed_at: 0,
            refused_by: PluginSet::default(),
            sub_queue: SubQueue::Active,
        });
        let changed = entry.pod.class.id != pod.class.id;
        entry.pod = pod;
        match entry.sub_queue {
            _ if gated => self.put(entry, SubQueue::Gated),
            SubQueue::Gated => self.put(entry, SubQueue::Active),
            // A change of the pod itself may be what it lacked.
            SubQueue::Unschedulable(_) if changed => self.wake(entry, now),
            sub_queue => self.put(entry, sub_queue),
        }
    }

    /// Forgets a pod.
    pub fn remove(&mut self, uid: &Uid) -> bool {
        self.take(uid).is_some()
    }

    /// The pod to schedule next.
    ///
    /// When none is active, one that backs off after a refusal (not after an error) goes early: there is nothing
    /// better to do.
    pub fn pop(&mut self, now: Millis) -> Option<Popped> {
        self.pop_with_cause(now).map(|(popped, _)| popped)
    }

    /// A pod that is due for the slow pass stays among the refused ones until it is popped, so that a change can
    /// still wake it.
    pub(crate) fn pop_with_cause(&mut self, now: Millis) -> Option<(Popped, Cause)> {
        self.end_backoffs(now);
        let overdue = self.unschedulable.first().filter(|(due, _)| *due <= now);
        let overdue = overdue.map(|(_, uid)| (self.entries[uid].rank(), uid.clone()));
        let ready = self.active.first().cloned().into_iter().chain(overdue).min();
        let (_, uid) = ready.or_else(|| self.woken.first().cloned())?;
        let entry = self.take(&uid)?;
        let cause = match entry.sub_queue {
            SubQueue::Unschedulable(_) => Cause::SlowPass,
            _ => Cause::Event,
        };
        let popped = Popped {
            pod: entry.pod,
            attempts: entry.attempts + 1,
            first_seen: entry.first_seen,
        };
        Some((popped, cause))
    }

    /// Puts a popped pod back after a failure.
    pub fn requeue(&mut self, popped: Popped, failure: Failure, now: Millis) {
        let wait = self.backoff.after(popped.attempts);
        let (refused_by, sub_queue) = match failure {
            Failure::Refused(plugins) => {
                let wait = wait.max(self.backoff.unschedulable_max.as_millis() as Millis);
                (plugins, SubQueue::Unschedulable(now + wait))
            }
            Failure::Error => (PluginSet::ALL, SubQueue::Backoff(now + wait)),
        };
        let entry = Entry {
            pod: popped.pod,
            attempts: popped.attempts,
            turn: self.next_turn(),
            first_seen: popped.first_seen,
            failed_at: now,
            refused_by,
            sub_queue,
        };
        self.put(entry, sub_queue);
    }

    /// Wakes the refused pods that a change may help.
    pub fn notice(&mut self, change: Change, now: Millis) {
        self.wake_if(now, |row, pod| (row.hint)(&change, pod));
    }

    /// Wakes the pods for which `helps` holds with one of the plugins that refused them.
    pub(crate) fn wake_if(&mut self, now: Millis, helps: impl Fn(&Row, &Requirements) -> bool) {
        let is_helped = |entry: &Entry| {
            let mut rows = PLUGINS.iter().enumerate();
            entry.refused_by == PluginSet::ALL
                || rows.any(|(at, row)| entry.refused_by.contains(at) && helps(row, &entry.pod.class))
        };
        let refused = self.unschedulable.iter().map(|(_, uid)| uid);
        for uid in Vec::from_iter(refused.filter(|uid| is_helped(&self.entries[*uid])).cloned()) {
            self.activate(&uid, now);
        }
    }

    /// Wakes one refused pod.
    pub fn activate(&mut self, uid: &Uid, now: Millis) {
        if let Some(entry) = self.take_refused(uid) {
            self.wake(entry, now);
        }
    }

    /// Treats a refused pod as if its attempt had just ended with an error.
    pub(crate) fn retry_after_backoff(&mut self, uid: &Uid, now: Millis) {
        if let Some(entry) = self.take_refused(uid) {
            let end = now + self.backoff.after(entry.attempts);
            self.put(entry, SubQueue::Backoff(end));
        }
    }

    /// When `pop` may next give a pod that it does not give now; `None` when only a change can bring one.
    pub fn next_due(&self) -> Option<Millis> {
        let firsts = [self.backing_off.first(), self.unschedulable.first()];
        firsts.into_iter().flatten().map(|(due, _)| *due).min()
    }

    /// A waiting pod.
    pub fn get(&self, uid: &Uid) -> Option<&Arc<Pod>> {
        self.entries.get(uid).map(|e| &e.pod)
    }

    /// All waiting pods.
    pub fn pods(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.entries.values().map(|e| &e.pod)
    }

    /// Pods per sub-queue.
    pub fn depths(&self) -> Depths {
        let (active, backoff) = (self.active.len(), self.backing_off.len());
        let unschedulable = self.unschedulable.len();
        Depths {
            active,
            backoff,
            unschedulable,
            gated: self.entries.len() - active - backoff - unschedulable,
        }
    }

    fn next_turn(&mut self) -> u64 {
        self.last_turn += 1;
        self.last_turn
    }

    fn end_backoffs(&mut self, now: Millis) {
        while let Some((end, uid)) = self.backing_off.first()
            && *end <= now
            && let Some(entry) = self.take(&uid.clone())
        {
            self.put(entry, SubQueue::Active);
        }
    }

    fn wake(&mut self, entry: Entry, now: Millis) {
        match entry.failed_at + self.backoff.after(entry.attempts) {
            end if end > now => self.put(entry, SubQueue::Woken(end)),
            _ => self.put(entry, SubQueue::Active),
        }
    }

    fn put(&mut self, mut entry: Entry, sub_queue: SubQueue) {
        let uid = entry.pod.uid.clone();
        match sub_queue {
            SubQueue::Active => _ = self.active.insert((entry.rank(), uid.clone())),
            SubQueue::Woken(end) => {
                self.woken.insert((entry.rank(), uid.clone()));
                self.backing_off.insert((end, uid.clone()));
            }
            SubQueue::Backoff(end) => _ = self.backing_off.insert((end, uid.clone())),
            SubQueue::Unschedulable(due) => _ = self.unschedulable.insert((due, uid.clone())),
            SubQueue::Gated => {}
        }
        entry.sub_queue = sub_queue;
        self.entries.insert(uid, entry);
    }

    fn take(&mut self, uid: &Uid) -> Option<Entry> {
        let (uid, entry) = self.entries.remove_entry(uid)?;
        match entry.sub_queue {
            SubQueue::Active => _ = self.active.remove(&(entry.rank(), uid)),
            SubQueue::Woken(end) => {
                self.woken.remove(&(entry.rank(), uid.clone()));
                self.backing_off.remove(&(end, uid));
            }
            SubQueue::Backoff(end) => _ = self.backing_off.remove(&(end, uid)),
            SubQueue::Unschedulable(due) => _ = self.unschedulable.remove(&(due, uid)),
            SubQueue::Gated => {}
        }
        Some(entry)
    }

    fn take_refused(&mut self, uid: &Uid) -> Option<Entry> {
        match self.entries.get(uid)?.sub_queue {
            SubQueue::Unschedulable(_) => self.take(uid),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{node, pod};

    fn fit() -> Failure {
        let mut set = PluginSet::default();
        set.insert(PLUGINS.iter().position(|r| r.name == "NodeResourcesFit").unwrap());
        Failure::Refused(set)
    }

    fn add(queue: &mut Queue, uid: &str, priority: i32, now: Millis) {
        queue.upsert(
            Arc::new(pod(uid, &format!(r#"{{"priority":{priority}}}"#))),
            false,
            now,
        );
    }

    fn pop(queue: &mut Queue, now: Millis) -> Option<String> {
        queue.pop(now).map(|p| p.pod.name.to_string())
    }

    #[test]
    fn priority_then_age_decides() {
        let mut queue = Queue::default();
        add(&mut queue, "old", 0, 1);
        add(&mut queue, "new", 0, 2);
        add(&mut queue, "important", 9, 3);
        let order: Vec<_> = std::iter::from_fn(|| pop(&mut queue, 5)).collect();
        assert_eq!(order, ["important", "old", "new"]);
    }

    #[test]
    fn a_refused_pod_waits_for_a_change_that_may_help() {
        let mut queue = Queue::default();
        add(&mut queue, "a", 0, 0);
        let popped = queue.pop(0).unwrap();
        queue.requeue(popped, fit(), 10);
        assert_eq!(pop(&mut queue, 20), None);
        queue.notice(Change::NodeRemoved, 30);
        assert_eq!(queue.depths().unschedulable, 1);
        queue.notice(Change::NodeAdded(&node("n", "{}")), 40);
        assert_eq!(queue.depths().backoff, 1, "its backoff has not ended");
        add(&mut queue, "b", 0, 50);
        assert_eq!(pop(&mut queue, 50).as_deref(), Some("b"));
        assert_eq!(pop(&mut queue, 50).as_deref(), Some("a"), "nothing else to do");
    }

    #[test]
    fn errors_back_off_longer_each_time() {
        let mut queue = Queue::default();
        add(&mut queue, "a", 0, 0);
        let mut now = 0;
        for wait in [1000, 2000, 4000, 8000, 10000, 10000] {
            let popped = queue.pop(now).unwrap();
            queue.requeue(popped, Failure::Error, now);
            assert_eq!(queue.next_due(), Some(now + wait));
            assert_eq!(pop(&mut queue, now + wait - 1), None);
            now += wait;
        }
    }

    #[test]
    fn a_refused_pod_is_tried_again_after_five_minutes_anyway() {
        let mut queue = Queue::default();
        add(&mut queue, "a", 0, 0);
        let popped = queue.pop(0).unwrap();
        queue.requeue(popped, fit(), 0);
        assert_eq!(queue.next_due(), Some(300_000));
        assert_eq!(pop(&mut queue, 299_999), None);
        let (popped, cause) = queue.pop_with_cause(300_000).unwrap();
        assert_eq!(cause, Cause::SlowPass);
        queue.requeue(popped, fit(), 300_000);
        queue.notice(Change::NodeAdded(&node("n", "{}")), 700_000);
        assert_eq!(queue.pop_with_cause(700_000).unwrap().1, Cause::Event);
    }

    #[test]
    fn gated_pods_wait_for_their_gates() {
        let mut queue = Queue::default();
        let pod = Arc::new(pod("a", "{}"));
        queue.upsert(pod.clone(), true, 0);
        assert_eq!((pop(&mut queue, 0), queue.depths().gated), (None, 1));
        queue.upsert(pod.clone(), false, 1);
        assert_eq!(pop(&mut queue, 1).as_deref(), Some("a"));
        queue.upsert(pod.clone(), false, 2);
        assert!(queue.remove(&pod.uid));
        assert_eq!(pop(&mut queue, 3), None);
    }
}
