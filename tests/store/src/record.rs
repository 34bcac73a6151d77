//! The history recorded by clients of real processes, and its check against the store's guarantees.
//!
//! The checks are the simulation's; this file only defines a history. Operations are timed by one counter, read before
//! each request and after its response, so their order is sound. Leases are timed by the clock.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use keelson_store_sim::linear::{self, Op};
use keelson_store_sim::watching::{Delivery, Truth, Watcher};
use parking_lot::Mutex;

/// How late a lease may end while nothing is wrong: an end that is lost is proposed again after three seconds.
const LATE_MAX: Duration = Duration::from_secs(5);

/// One lease of a client.
#[derive(Debug, Clone)]
pub struct LeaseRecord {
    pub id: i64,
    pub ttl: Duration,
    /// When the last request was sent that was answered with the lease alive.
    pub alive_at: Instant,
    /// When its key was first seen to be gone.
    pub gone_at: Option<Instant>,
    /// A client asked to end it before its time.
    pub revoked: bool,
}

/// Everything that was recorded.
#[derive(Default)]
pub struct History {
    pub ops: Vec<Op>,
    pub leases: Vec<LeaseRecord>,
    pub watchers: Vec<Watcher>,
    /// Answers that no fault explains.
    pub unexpected: Vec<String>,
    /// Since when nothing was wrong any more.
    pub calm_at: Option<Instant>,
}

/// Counts of a history that held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Operations that were answered.
    pub answered: usize,
    /// Writes whose outcome nobody knows.
    pub unknown: usize,
    pub leases: usize,
    /// Watch responses with events.
    pub delivered: usize,
}

impl History {
    /// Judges the history against what a member's disk has.
    pub fn check(&self, truth: &Truth) -> Result<Counts, String> {
        if let Some(first) = self.unexpected.first() {
            return Err(format!("{} answers like: {first}", self.unexpected.len()));
        }
        linear::check(&self.ops)?;
        for (place, watcher) in self.watchers.iter().enumerate() {
            truth
                .check(watcher)
                .map_err(|error| format!("watcher {place}: {error}"))?;
        }
        for lease in &self.leases {
            check_lease(lease, self.calm_at)?;
        }
        let delivered = self.watchers.iter().flat_map(|watcher| &watcher.deliveries);
        Ok(Counts {
            answered: self.ops.iter().filter(|op| op.answer.is_some()).count(),
            unknown: self.ops.iter().filter(|op| op.answer.is_none()).count(),
            leases: self.leases.len(),
            delivered: delivered
                .filter(|delivery| matches!(delivery, Delivery::Events(..)))
                .count(),
        })
    }
}

fn check_lease(lease: &LeaseRecord, calm_at: Option<Instant>) -> Result<(), String> {
    let Some(gone) = lease.gone_at else {
        return Err(format!("lease {:x} has never ended", lease.id));
    };
    let due = lease.alive_at + lease.ttl;
    if gone < due && !lease.revoked {
        return Err(format!(
            "lease {:x} ended {:?} before its time",
            lease.id,
            due - gone
        ));
    }
    // Each new leader gives leases their whole time again.
    let latest = calm_at.map(|calm_at| due.max(calm_at + lease.ttl) + LATE_MAX);
    if let Some(latest) = latest.filter(|latest| gone > *latest) {
        let late = gone - latest + LATE_MAX;
        return Err(format!("lease {:x} ended {late:?} after its time", lease.id));
    }
    Ok(())
}

/// Takes records of clients that run at once.
#[derive(Default)]
pub struct Recorder {
    step: AtomicU64,
    value: AtomicU64,
    /// Groups of keys are not used beyond one fault: what nobody knows of an operation is searched for in few others.
    pub epoch: AtomicUsize,
    /// Compactions that were answered.
    pub compactions: AtomicUsize,
    /// Guards what was recorded; held for a push.
    history: Mutex<History>,
}

impl Recorder {
    /// The next step of the counter.
    pub fn step(&self) -> u64 {
        self.step.fetch_add(1, Ordering::SeqCst)
    }

    /// A value nobody has written.
    pub fn value(&self) -> u64 {
        self.value.fetch_add(1, Ordering::Relaxed)
    }

    /// Records an operation.
    pub fn op(&self, op: Op) {
        self.history.lock().ops.push(op);
    }

    /// Records a lease when its client is done with it.
    pub fn lease(&self, lease: LeaseRecord) {
        self.history.lock().leases.push(lease);
    }

    /// Records a watcher.
    pub fn watcher(&self, watcher: Watcher) {
        self.history.lock().watchers.push(watcher);
    }

    /// Records an answer no fault explains.
    pub fn unexpected(&self, what: String) {
        self.history.lock().unexpected.push(what);
    }

    /// From now on nothing is wrong.
    pub fn calm(&self) {
        self.history.lock().calm_at = Some(Instant::now());
    }

    /// Operations answered so far.
    pub fn answered(&self) -> usize {
        let history = self.history.lock();
        history.ops.iter().filter(|op| op.answer.is_some()).count()
    }

    /// Leases whose clients are done with them.
    pub fn leases(&self) -> usize {
        self.history.lock().leases.len()
    }

    /// Takes the history out, with the moments at which leases' keys were first seen to be gone.
    pub fn take(&self, gone: &std::collections::BTreeMap<i64, Instant>) -> History {
        let mut history = std::mem::take(&mut *self.history.lock());
        for lease in &mut history.leases {
            lease.gone_at = gone.get(&lease.id).copied();
        }
        history
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_ends_early_late_or_never_is_noticed() {
        let now = Instant::now();
        let second = Duration::from_secs(1);
        let lease = |gone_at, revoked| LeaseRecord {
            id: 1,
            ttl: 2 * second,
            alive_at: now,
            gone_at,
            revoked,
        };
        let check = |gone_s: u32, revoked, calm_s: u32| {
            let lease = lease(Some(now + gone_s * second), revoked);
            check_lease(&lease, Some(now + calm_s * second))
        };
        assert!(check(2, false, 0).is_ok());
        assert!(check(1, false, 0).is_err());
        assert!(check(1, true, 0).is_ok());
        assert!(check_lease(&lease(None, true), None).is_err());
        assert!(check(7, false, 0).is_ok());
        assert!(check(8, false, 0).is_err());
        assert!(check(8, true, 0).is_err());
        assert!(check(8, false, 1).is_ok(), "until then there were faults");
    }
}
