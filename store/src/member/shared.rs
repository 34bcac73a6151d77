//! State shared between the Raft thread and request handlers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_disk::Engine;
use keelson_store_mvcc::backend::ReadError;
use keelson_store_mvcc::compression::Compression;
use keelson_store_mvcc::error::Failure;
use keelson_store_mvcc::hash::{HashPlan, KvHash};
use keelson_store_mvcc::history::Place;
use keelson_store_mvcc::{Mvcc, Revision};
use keelson_store_raft::ConfState;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use super::pulse::{Pulse, Watchdog};
use crate::limits::DISK_RESERVE_BYTES;
use crate::metrics::Metrics;

/// A member's part in Raft, as of its last step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Status {
    pub term: u64,
    /// 0: none.
    pub leader: u64,
    pub leading: bool,
    pub committed: u64,
    pub applied: u64,
    pub last_index: u64,
}

/// What has become of the state engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// It takes no more writes.
    Closed,
    /// It has something else than what was written: the state must be rebuilt.
    Damaged,
}

/// What a read without the state's lock was planned on.
pub struct Ground {
    pub engine: Arc<dyn Engine>,
    compacted: i64,
}

/// Shared between the member's thread, its keeper, and the services.
pub struct Shared {
    /// The replicated state. Written by the member's thread per batch and by the keeper for moments; readers hold it
    /// for an index walk. Taken alone, never while another lock of the store is held.
    pub state: RwLock<Mvcc>,
    pub metrics: Metrics,
    pub cluster_id: u64,
    pub member_id: u64,
    pub members: watch::Sender<Vec<pb::Member>>,
    /// The last applied index.
    pub applied: watch::Sender<u64>,
    /// The leader's id; 0 for none.
    pub leader: watch::Sender<u64>,
    /// The last compaction whose records are all dropped, also those on the disk.
    pub compacted: watch::Sender<i64>,
    /// This member was removed from the cluster.
    pub removed: watch::Sender<bool>,
    /// Why the state engine must be opened anew, if it must.
    pub engine_lost: watch::Sender<Option<Loss>>,
    /// A read has found damage, or what looks like it: the keeper is to look at everything.
    pub damage_seen: Notify,
    /// Whether the member's thread answers.
    pub pulse: Pulse,
    /// See `acknowledged`; taken alone.
    acknowledged: Mutex<BTreeMap<u64, u64>>,
    term: AtomicU64,
    committed: AtomicU64,
    last_index: AtomicU64,
    waiting: AtomicUsize,
    reads_waiting: AtomicUsize,
    leading: AtomicBool,
    sole_voter: AtomicBool,
    learner: AtomicBool,
    disk_full: AtomicBool,
    /// Less is free than is kept for the log.
    disk_low: AtomicBool,
    disk_free_bytes: AtomicU64,
    /// What every request asks of the state, without its lock: see `note`.
    auth_enabled: AtomicBool,
    bytes_in_use: AtomicU64,
    compresses: AtomicBool,
}

/// A request that waits for the member's answer.
pub struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Shared {
    /// Around a state just opened.
    pub fn new(state: Mvcc, cluster_id: u64, member_id: u64, conf: &ConfState) -> Self {
        let members = state.members().list();
        let applied = state.applied().0;
        let shared = Self {
            state: RwLock::new(state),
            metrics: Metrics::default(),
            cluster_id,
            member_id,
            members: watch::Sender::new(members),
            applied: watch::Sender::new(applied),
            leader: watch::Sender::new(0),
            compacted: watch::Sender::new(0),
            removed: watch::Sender::new(false),
            engine_lost: watch::Sender::new(None),
            damage_seen: Notify::new(),
            pulse: Pulse::default(),
            acknowledged: Mutex::default(),
            term: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            last_index: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            reads_waiting: AtomicUsize::new(0),
            leading: AtomicBool::new(false),
            sole_voter: AtomicBool::new(false),
            learner: AtomicBool::new(false),
            disk_full: AtomicBool::new(false),
            disk_low: AtomicBool::new(false),
            disk_free_bytes: AtomicU64::new(0),
            auth_enabled: AtomicBool::new(false),
            bytes_in_use: AtomicU64::new(0),
            compresses: AtomicBool::new(false),
        };
        shared.set_conf(conf, member_id);
        shared.note(&shared.state.read());
        shared
    }

    /// The configuration changed.
    pub fn set_conf(&self, conf: &ConfState, id: u64) {
        let sole = conf.voters == [id] && conf.voters_outgoing.is_empty();
        self.sole_voter.store(sole, Ordering::SeqCst);
        self.learner.store(conf.learners.contains(&id), Ordering::SeqCst);
    }

    /// Whether a read of the applied state is linearizable without asking anyone: the only voter answers every write,
    /// and only after it applied it.
    pub fn reads_are_linearizable(&self) -> bool {
        self.is_sole_voter() && self.leading.load(Ordering::SeqCst)
    }

    /// Whether nobody else votes.
    pub fn is_sole_voter(&self) -> bool {
        self.sole_voter.load(Ordering::SeqCst)
    }

    /// The applied state has something else than what was written: the member starts over, to rebuild it.
    pub fn found_damage(&self, error: &dyn std::fmt::Display) {
        tracing::error!(%error, "the applied state is damaged");
        self.engine_lost.send_replace(Some(Loss::Damaged));
    }

    /// Whoever changed the state notes what every request asks of it, before it lets go of the lock.
    pub fn note(&self, state: &Mvcc) {
        self.auth_enabled.store(state.auth().enabled(), Ordering::SeqCst);
        self.bytes_in_use.store(state.bytes_in_use(), Ordering::Relaxed);
        let compresses = state.members().compression() == Compression::On;
        self.compresses.store(compresses, Ordering::Relaxed);
    }

    /// Whether this member compresses what it writes.
    pub(crate) fn compresses(&self) -> bool {
        self.compresses.load(Ordering::Relaxed)
    }

    /// Whether requests must say whose they are.
    pub fn auth_enabled(&self) -> bool {
        self.auth_enabled.load(Ordering::SeqCst)
    }

    /// Bytes of live data, about.
    pub fn bytes_in_use(&self) -> u64 {
        self.bytes_in_use.load(Ordering::Relaxed)
    }

    /// The hash of all keys at a revision (0: the current one), as etcd's HashKV. It may take long, and holds up nobody.
    pub fn hash_kv(&self, revision: i64) -> Result<KvHash, Failure> {
        self.read_apart(|state| Ok(state.plan_hash(revision)?), HashPlan::read)
    }

    /// A hash of everything replicated. Neither does this hold up anybody.
    pub fn hash_all(&self) -> Result<u32, Failure> {
        let (hash, beside) = self.read_apart(
            |state| Ok((state.plan_hash(0)?, state.beside_keys())),
            |(plan, beside), engine, locate| Ok((plan.read(engine, locate)?, beside)),
        )?;
        Ok(beside.hash_with(&hash))
    }

    /// Finds records with the state locked and reads them without it, so that a long read holds up no writer.
    pub fn read_apart<Plan, Outcome>(
        &self,
        plan: impl Fn(&Mvcc) -> Result<Plan, Failure>,
        read: impl Fn(Plan, &dyn Engine, &mut dyn FnMut(Revision) -> Option<Place>) -> Result<Outcome, Failure>,
    ) -> Result<Outcome, Failure> {
        loop {
            let (planned, ground) = self.plan(&plan)?;
            let locate = &mut |revision| self.state.read().relocate(revision);
            let outcome = read(planned, ground.engine.as_ref(), locate);
            if let Some(outcome) = self.judge(&ground, outcome) {
                return outcome;
            }
        }
    }

    /// The first step of `read_apart`, for reads that need a thread of their own.
    pub fn plan<Plan>(
        &self,
        plan: impl Fn(&Mvcc) -> Result<Plan, Failure>,
    ) -> Result<(Plan, Ground), Failure> {
        let state = self.state.read();
        let ground = Ground {
            engine: state.engine().clone(),
            compacted: state.compacted(),
        };
        Ok((plan(&state)?, ground))
    }

    /// Its last step: what a read has come to; `None` when a compaction, or another state, has overtaken it. Then records
    /// may have been missing, and it is to be planned anew.
    pub fn judge<Outcome>(
        &self,
        ground: &Ground,
        outcome: Result<Outcome, Failure>,
    ) -> Option<Result<Outcome, Failure>> {
        let Err(failure) = outcome else {
            return Some(outcome);
        };
        let state = self.state.read();
        if state.compacted() != ground.compacted || !Arc::ptr_eq(state.engine(), &ground.engine) {
            return None;
        }
        drop(state);
        let error = match failure {
            // Nothing was dropped that had been found.
            Failure::Api(_) => ReadError::damaged("a record is missing"),
            Failure::Read(error) => error,
        };
        if error.is_damage() {
            self.damage_seen.notify_one();
        }
        Some(Err(error.into()))
    }

    /// The last committed entry that another member is known to have had on its disk; 0 for none. A member that comes
    /// back with less has an old disk.
    pub fn acknowledged(&self, member: u64) -> u64 {
        self.acknowledged.lock().get(&member).copied().unwrap_or(0)
    }

    /// Notes what other members have on their disks.
    pub fn note_acknowledged(&self, known: impl IntoIterator<Item = (u64, u64)>) {
        let mut acknowledged = self.acknowledged.lock();
        for (member, index) in known {
            let most = acknowledged.entry(member).or_default();
            *most = index.max(*most);
        }
    }

    /// The term as of the member's last step.
    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// Whether this member does not vote.
    pub fn is_learner(&self) -> bool {
        self.learner.load(Ordering::SeqCst)
    }

    /// Notes that a write has found the disk full, or has not; gives what was noted before.
    pub fn set_disk_full(&self, full: bool) -> bool {
        if self.disk_full.load(Ordering::Relaxed) == full {
            return full;
        }
        self.disk_full.swap(full, Ordering::SeqCst)
    }

    /// Notes that less is free than is kept for the log, or more; gives what was noted before.
    pub fn set_disk_low(&self, low: bool) -> bool {
        self.disk_low.swap(low, Ordering::Relaxed)
    }

    /// Notes the free space of the fullest disk.
    pub(crate) fn set_disk_free(&self, bytes: u64) {
        self.disk_free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Why the disk takes no writes, for health reports.
    pub(crate) fn disk_problem(&self) -> Option<String> {
        let free = self.disk_free_bytes.load(Ordering::Relaxed);
        if self.disk_low.load(Ordering::Relaxed) {
            return Some(format!(
                "the disk is full: {free} bytes are free, and writes need {DISK_RESERVE_BYTES}"
            ));
        }
        let stalled = self.disk_full.load(Ordering::Relaxed);
        stalled.then(|| "the disk is full: the log or the applied state cannot be written".to_owned())
    }

    /// Whether writes must be refused.
    pub fn disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed) || self.disk_low.load(Ordering::Relaxed)
    }

    /// Proposals not yet answered.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Counts a proposal until the value is dropped; `None` when `most` wait already.
    pub fn wait(&self, most: usize) -> Option<Waiting<'_>> {
        count(&self.waiting, most)
    }

    /// The same for a linearizable read.
    pub fn wait_to_read(&self, most: usize) -> Option<Waiting<'_>> {
        count(&self.reads_waiting, most)
    }

    /// The member's thread tells its status.
    pub fn publish(&self, status: Status) {
        self.pulse.beat();
        self.term.store(status.term, Ordering::Relaxed);
        self.committed.store(status.committed, Ordering::Relaxed);
        self.last_index.store(status.last_index, Ordering::Relaxed);
        self.leading.store(status.leading, Ordering::SeqCst);
        self.leader.send_if_modified(|leader| {
            let changed = *leader != status.leader;
            if changed && status.leader != 0 {
                self.metrics.leader_changes.inc();
            }
            *leader = status.leader;
            changed
        });
    }

    /// Looks whether the member's thread still tells its status. While it does not, what it told last is not true any
    /// more: others lead, and nothing is written here.
    pub fn look_after(&self, watchdog: &mut Watchdog, most: u32) {
        let was_silent = self.pulse.is_silent();
        if !watchdog.look(&self.pulse, most) {
            return;
        }
        if !was_silent {
            tracing::error!("disk I/O is stalled; rejecting requests until it resumes");
        }
        self.leading.store(false, Ordering::SeqCst);
        self.leader.send_if_modified(|leader| std::mem::take(leader) != 0);
    }

    /// The status as of the member's last step.
    pub fn status(&self) -> Status {
        Status {
            term: self.term.load(Ordering::Relaxed),
            leader: *self.leader.borrow(),
            leading: self.leading.load(Ordering::SeqCst),
            committed: self.committed.load(Ordering::Relaxed),
            applied: *self.applied.borrow(),
            last_index: self.last_index.load(Ordering::Relaxed),
        }
    }
}

fn count(waiting: &AtomicUsize, most: usize) -> Option<Waiting<'_>> {
    let one = Waiting(waiting);
    (waiting.fetch_add(1, Ordering::Relaxed) < most).then_some(one)
}

#[cfg(test)]
mod tests {
    use keelson_store_disk::memory_engine::MemoryEngine;

    use super::*;

    #[test]
    fn losing_the_leader_is_not_a_leader_change() {
        let state = Mvcc::open(Arc::new(MemoryEngine::default())).unwrap();
        let shared = Shared::new(state, 1, 1, &Default::default());
        for (leader, changes) in [(0, 0), (2, 1), (2, 1), (0, 1), (2, 2), (3, 3)] {
            shared.publish(Status {
                leader,
                ..Default::default()
            });
            assert_eq!(shared.metrics.leader_changes.get(), changes, "{leader}");
        }
    }
}
