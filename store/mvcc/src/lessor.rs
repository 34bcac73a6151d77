//! Lease expiry, tracked only by the leader against a clock that the caller supplies.
//!
//! A new leader restarts every lease's TTL, so a lease may expire late but never early.

use std::collections::{BTreeMap, BTreeSet};

use crate::lease::Leases;

/// When a lease ends, and when it is looked at next: its end, or later when its revocation is under way.
#[derive(Debug, Clone, Copy)]
struct Due {
    deadline: u64,
    queued: u64,
}

/// Expiry of all leases, on the leader. Times are milliseconds of a monotonic clock.
#[derive(Debug, Default)]
pub struct Lessor {
    due: BTreeMap<i64, Due>,
    queue: BTreeSet<(u64, i64)>,
    leading: bool,
}

impl Lessor {
    /// Becomes responsible; `extend_ms` covers the time without a leader.
    pub fn promote(&mut self, leases: &Leases, now_ms: u64, extend_ms: u64) {
        self.demote();
        self.leading = true;
        for (id, lease) in leases.iter() {
            self.set(id, now_ms + extend_ms + millis(lease.ttl_s));
        }
    }

    /// Gives leases their full time again, as nobody could keep one alive for a while. Those that are being revoked end
    /// all the same: one that was kept alive once more would end before its new time.
    pub fn extend(&mut self, leases: &Leases, now_ms: u64, extend_ms: u64) {
        for (id, lease) in leases.iter() {
            let runs = |due: &Due| due.queued == due.deadline;
            if let Some(due) = self.due.get(&id).copied().filter(runs) {
                self.set(id, due.deadline.max(now_ms + extend_ms + millis(lease.ttl_s)));
            }
        }
    }

    /// Is no longer responsible.
    pub fn demote(&mut self) {
        self.leading = false;
        self.due.clear();
        self.queue.clear();
    }

    /// Whether this member is responsible.
    pub fn is_leading(&self) -> bool {
        self.leading
    }

    /// A lease was granted or kept alive.
    pub fn renew(&mut self, id: i64, ttl_s: i64, now_ms: u64) {
        if self.leading {
            self.set(id, now_ms + millis(ttl_s));
        }
    }

    /// A lease is gone.
    pub fn forget(&mut self, id: i64) {
        if let Some(due) = self.due.remove(&id) {
            self.queue.remove(&(due.queued, id));
        }
    }

    /// Whole seconds left, without what is left beside them; `None` for an unknown lease, less than 0 for one that
    /// expired a while ago.
    pub fn remaining_s(&self, id: i64, now_ms: u64) -> Option<i64> {
        let deadline = i64::try_from(self.due.get(&id)?.deadline).unwrap_or(i64::MAX);
        let now = i64::try_from(now_ms).unwrap_or(i64::MAX);
        Some((deadline - now) / 1000)
    }

    /// Whether a lease has expired, and is to be revoked.
    pub fn has_expired(&self, id: i64, now_ms: u64) -> bool {
        self.due.get(&id).is_some_and(|due| due.deadline <= now_ms)
    }

    /// Up to `count` expired leases; each is given again `retry_ms` later if it is still there. Its end stays where it
    /// was: what is being revoked must not be kept alive.
    pub fn expired(&mut self, now_ms: u64, count: usize, retry_ms: u64) -> Vec<i64> {
        let due: Vec<(u64, i64)> = self
            .queue
            .range(..=(now_ms, i64::MAX))
            .take(count)
            .copied()
            .collect();
        for (queued, id) in &due {
            self.queue.remove(&(*queued, *id));
            self.queue.insert((now_ms + retry_ms, *id));
            if let Some(due) = self.due.get_mut(id) {
                due.queued = now_ms + retry_ms;
            }
        }
        due.into_iter().map(|(_, id)| id).collect()
    }

    /// When the next lease expires.
    pub fn next_ms(&self) -> Option<u64> {
        self.queue.first().map(|(deadline, _)| *deadline)
    }

    fn set(&mut self, id: i64, deadline: u64) {
        self.forget(id);
        let queued = deadline;
        self.due.insert(id, Due { deadline, queued });
        self.queue.insert((queued, id));
    }
}

fn millis(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keelson_proto::etcd::etcdserverpb::LeaseGrantRequest;
    use keelson_store_disk::memory_engine::MemoryEngine;

    use super::*;
    use crate::Mvcc;

    #[test]
    fn unrenewed_leases_expire_and_are_reported_until_revoked() {
        let mut lessor = Lessor::default();
        lessor.renew(7, 5, 0);
        assert_eq!(lessor.next_ms(), None, "only the leader counts");
        lessor.promote(&Leases::default(), 0, 0);
        lessor.renew(7, 5, 0);
        lessor.renew(8, 9, 0);
        assert_eq!(lessor.remaining_s(7, 1_500), Some(3), "as etcd, which cuts off");
        assert!(lessor.expired(4_999, 10, 500).is_empty());
        lessor.renew(7, 5, 4_999);
        assert!(lessor.expired(5_000, 10, 500).is_empty());
        assert_eq!(lessor.expired(9_999, 10, 500), [8, 7]);
        assert_eq!(lessor.remaining_s(7, 9_999), Some(0));
        assert!(lessor.has_expired(7, 9_999) && !lessor.has_expired(7, 9_998));
        assert!(lessor.expired(10_000, 10, 500).is_empty());
        lessor.forget(8);
        assert_eq!(lessor.expired(10_600, 10, 500), [7]);
    }

    /// etcd may have written one, and nobody here would take it back when the lease is kept alive.
    #[test]
    fn a_checkpoint_of_etcd_cuts_no_lease_short() {
        let (id, ttl, remaining) = ([8u8, 7], [16, 60], [24, 5]);
        let mut leases = Leases::default();
        leases.restore([id, ttl, remaining].concat().into()).unwrap();
        let mut lessor = Lessor::default();
        lessor.promote(&leases, 0, 0);
        assert_eq!(lessor.remaining_s(7, 0), Some(60));
    }

    #[test]
    fn restarts_ttls_after_an_outage_unless_already_revoking() {
        let mut lessor = Lessor::default();
        let mut state = Mvcc::open(Arc::new(MemoryEngine::default())).unwrap();
        for id in [7, 8, 9] {
            let request = LeaseGrantRequest { ttl: 5, id };
            state.apply_lease_grant(&request).unwrap();
        }
        let leases = state.leases();
        lessor.promote(leases, 0, 0);
        lessor.renew(9, 60, 0);
        lessor.renew(8, 1, 0);
        assert_eq!(lessor.expired(1_000, 10, 500), [8]);
        lessor.extend(leases, 20_000, 1_000);
        assert_eq!(lessor.remaining_s(7, 20_000), Some(6));
        assert_eq!(lessor.remaining_s(8, 20_000), Some(-19));
        assert_eq!(lessor.remaining_s(9, 20_000), Some(40), "it is not cut short");
        assert_eq!(lessor.expired(20_000, 10, 500), [8]);
    }
}
