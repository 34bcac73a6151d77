//! One member's Raft node, log and state, without threads, sockets or a clock.
//!
//! Safety depends on the order in `Member::process`: send messages that need no durability, append and fsync, send
//! the rest, apply, respond. `driver` runs it on a thread; the simulation runs many on one.

mod batch;
mod change;
pub(crate) mod data_loss;
pub mod force_new_cluster;
pub mod genesis;
pub mod open;
pub(crate) mod progress;
pub mod pulse;
mod reads;
pub mod shared;
mod wal_log;
mod work;

/// The path under which 0.1.0 exported `force_new_cluster`.
pub mod alone {
    pub use super::force_new_cluster::force_new_cluster as go_alone;
}

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use keelson_store_disk::wal::WalBatch;
use keelson_store_disk::{Disk, DiskError};
use keelson_store_mvcc::ApiError;
use keelson_store_mvcc::backend::ReadError;
use keelson_store_mvcc::command::{Command, MemberChange, Response};
use keelson_store_mvcc::lessor::Lessor;
use keelson_store_raft::{Entry, LogError, Message, MessageType, Node, Ready, Role, SnapshotBase};
use tokio::sync::oneshot;

pub use genesis::Genesis;
use reads::{Read, ReadBatch};
pub use shared::{Loss, Shared};
use wal_log::WalLog;

/// The answer to a proposal.
pub type Answer = oneshot::Sender<Result<Response, ApiError>>;
/// The answer to a read: the state may be read now.
pub type ReadAnswer = oneshot::Sender<Result<(), ApiError>>;
/// The answer to a keep-alive (the TTL) or to a question for a lease's seconds left; `None` when it is unknown. A keep-alive
/// of a lease that has expired and is not yet revoked finds no leader: whoever asks again learns what became of it.
pub type LeaseAnswer = oneshot::Sender<Result<Option<i64>, ApiError>>;

/// What a member cannot survive; the process ends and a restart repairs or refuses.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(
        "the log ends at entry {last}, but this member has acknowledged entry {acknowledged}: its disk is \
         an old copy. {}",
        crate::advice::REPLACE_MEMBER
    )]
    OldDisk { last: u64, acknowledged: u64 },
    #[error(
        "cannot apply log entry {index}: {what}. Upgrade this member to the version of its peers; if the \
         versions match, its log is damaged"
    )]
    Command { index: u64, what: String },
}

impl Fatal {
    /// Whether the cause is a full disk, which is none to end for.
    fn is_full(&self) -> bool {
        match self {
            Self::Disk(error) | Self::Read(ReadError::Disk(error)) => error.is_full(),
            _ => false,
        }
    }
}

/// What a member is asked.
pub enum Input {
    Propose(Command, Answer),
    ProposeChange(MemberChange, Answer),
    /// A linearizable read.
    Read(ReadAnswer),
    Message(Box<Message>),
    /// Messages that came together: nothing is done between them.
    Messages(Vec<Message>),
    Unreachable(u64),
    SnapshotSent(u64, bool),
    /// The file of this member's snapshot at an index cannot be sent: it is damaged, or gone.
    SnapshotLost(u64),
    /// Keeps a lease alive. An error when not leading.
    LeaseRenew(i64, LeaseAnswer),
    /// Remaining seconds of a lease. An error when not leading.
    LeaseRemaining(i64, LeaseAnswer),
    /// Hands leadership over; answered when it has moved.
    Transfer(u64, oneshot::Sender<Result<(), ApiError>>),
    /// A snapshot of the state was written.
    SnapshotDone(Result<SnapshotBase, String>),
    /// How far each member's log is: id, index, whether heard of lately. Empty when not leading.
    Progress(oneshot::Sender<Vec<(u64, u64, bool)>>),
    Stop(oneshot::Sender<()>),
}

/// Where messages to other members go.
pub trait Transport: Send {
    /// Sends, or drops: Raft repeats what matters.
    fn send(&self, messages: Vec<Message>);
}

/// Work that is done beside the member, in its own time.
pub trait Keeper: Send {
    /// Records wait to be written to the engine, or a compaction to be carried out.
    fn wake(&self);
    /// Waits until the engine has caught up: writers are far ahead of it. False when it cannot be written now.
    fn wait(&self) -> bool;
    /// A snapshot is wanted; its end comes back as `Input::SnapshotDone`.
    fn snapshot(&self);
    /// The state is being replaced by the snapshot at this base: loads it and puts it into `Shared`.
    fn restore(&self, base: &SnapshotBase) -> Result<(), Fatal>;
}

/// A member's settings.
#[derive(Debug, Clone)]
pub struct Settings {
    pub id: u64,
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    pub tick_ms: u64,
    pub pre_vote: bool,
    pub seed: u64,
    /// Entries after which a snapshot may be taken.
    pub snapshot_count: u64,
    /// Entries kept behind a snapshot for followers that are a little behind.
    pub catch_up_entries: u64,
    /// Bytes of entries after which a write to the log is complete.
    pub append_bytes: usize,
}

struct Pending {
    answer: Answer,
    deadline_ms: u64,
}

/// A leadership transfer that is waited for: the member to lead (0: not chosen yet), until when (ms), and who asked.
type Transfer = (u64, u64, oneshot::Sender<Result<(), ApiError>>);

/// Raft's output that found the disk full.
struct Stalled {
    rest: Rest,
    retry_at_ms: u64,
    /// Followers' snapshots that arrived or did not meanwhile: Raft sends a follower nothing more until it is told.
    sent: Vec<(u64, bool)>,
}

/// What is left to be done of a `Ready`.
enum Rest {
    All(Box<Ready>),
    /// It is durable.
    Committed {
        messages: Vec<Message>,
        committed: Vec<Entry>,
    },
}

/// One member.
pub struct Member {
    settings: Settings,
    node: Node<WalLog>,
    shared: Arc<Shared>,
    transport: Box<dyn Transport>,
    keeper: Box<dyn Keeper>,
    disk: Arc<dyn Disk>,
    snapshot_dir: PathBuf,
    pending: BTreeMap<u64, Pending>,
    /// Proposals that came while there was no leader.
    unproposed: VecDeque<(u64, Proposal)>,
    /// Commands of other members that came while there was no leader to take them, and until when (ms) they are kept.
    forwarded: Vec<Message>,
    forwarded_until_ms: u64,
    /// Commands taken since Raft was last given some.
    batch: Vec<batch::Encoded>,
    /// Room for what is appended to the log.
    records: WalBatch,
    /// Changes of membership not yet answered, and the leader each was last proposed to.
    changes: Vec<(MemberChange, u64)>,
    reads: VecDeque<ReadBatch>,
    new_reads: Vec<Read>,
    /// Context of the next request for the read index. It starts at random, so that an answer from before a restart
    /// matches no request.
    next_read: u64,
    /// When the read index was last requested.
    read_requested_ms: u64,
    lessor: Lessor,
    /// The leader that told of the highest commit index so far, and that index.
    led_by: (u64, u64),
    /// The term this member leads in, as `lessor` knows.
    led_term: Option<u64>,
    applied: u64,
    now_ms: u64,
    snapshotting: bool,
    /// No snapshot is taken before this: the last one failed.
    snapshot_after_ms: u64,
    snapshot_bytes: u64,
    transfers: Vec<Transfer>,
    fatal: Option<Fatal>,
    /// When the log last took long to write.
    slow_append: bool,
    /// The engine is far behind and could not be written: nothing is applied until it can.
    engine_behind: bool,
    /// What waits for room on the disk. Until then the node takes nothing: to the others, this member is away.
    stalled: Option<Stalled>,
}

/// How long a request may take; etcd's: five seconds and two election timeouts.
pub fn request_timeout_ms(election_ms: u64) -> u64 {
    5_000 + 2 * election_ms
}

enum Proposal {
    Command(Vec<u8>),
    Change(MemberChange),
}

impl Member {
    /// Takes one input; nothing goes out before `process`.
    pub fn take(&mut self, input: Input) {
        match input {
            Input::Propose(command, answer) => {
                let id = command.id;
                self.wait_for(id, answer);
                let data = prost::Message::encode_to_vec(&command);
                self.propose(id, Proposal::Command(data));
            }
            Input::ProposeChange(change, answer) => {
                let id = change.id;
                self.wait_for(id, answer);
                self.changes.push((change.clone(), 0));
                self.propose(id, Proposal::Change(change));
            }
            Input::Read(answer) => self.read(Read::State(answer)),
            Input::Message(_) | Input::Messages(_) | Input::Unreachable(_) if self.stalled.is_some() => {}
            Input::Message(message) => self.step(*message),
            Input::Messages(messages) => messages.into_iter().for_each(|message| self.step(message)),
            Input::Unreachable(id) => {
                self.note_acknowledged();
                self.node.report_unreachable(id);
            }
            Input::SnapshotSent(id, delivered) => match &mut self.stalled {
                Some(stalled) => stalled.sent.push((id, delivered)),
                None => self.node.report_snapshot(id, delivered),
            },
            Input::SnapshotLost(index) => {
                if self.node.lose_snapshot(index) {
                    tracing::error!(index, "the snapshot is damaged or missing; writing a new one");
                }
            }
            Input::LeaseRenew(id, answer) if self.is_leader() => self.read(Read::Renewal(id, answer)),
            Input::LeaseRemaining(id, answer) if self.is_leader() => self.read(Read::Remaining(id, answer)),
            Input::LeaseRenew(_, answer) | Input::LeaseRemaining(_, answer) => {
                let _ = answer.send(Err(ApiError::NotLeader));
            }
            Input::Transfer(to, answer) => self.transfer(to, answer),
            Input::SnapshotDone(outcome) => self.snapshot_done(outcome),
            Input::Progress(answer) => {
                let _ = answer.send(self.progress());
            }
            Input::Stop(done) => {
                self.refuse_all(ApiError::Stopped);
                let _ = done.send(());
            }
        }
    }

    fn step(&mut self, message: Message) {
        if self.lost_log(&message) || self.removes_leader(&message) || self.keep_forwarded(&message) {
            return;
        }
        if message.term >= self.node.term() && message.commit > self.led_by.1 {
            self.led_by = (message.from, message.commit);
        }
        if let Err(error) = self.node.step(message) {
            tracing::warn!(%error, "dropped a message from a peer");
        }
    }

    /// Tells everyone outside what other members have on their disks: a leader knows it of its followers, and followers
    /// of their leader, which has written every entry itself before it learns that the others have.
    fn note_acknowledged(&mut self) {
        let committed = self.node.committed();
        let followers = self.progress().into_iter();
        let followers = followers.map(|(id, index, _)| (id, index.min(committed)));
        self.shared.note_acknowledged(followers.chain([self.led_by]));
    }

    /// Moves the member's clock; `ticks` of the configured length have passed.
    pub fn tick(&mut self, now_ms: u64, ticks: u64) {
        self.now_ms = now_ms;
        for _ in 0..ticks {
            if self.stalled.is_none() {
                self.node.tick();
            }
        }
        self.note_acknowledged();
        if self.now_ms >= self.forwarded_until_ms {
            self.forwarded.clear();
        }
        self.expire_waiting();
        self.expire_leases();
        self.retry_reads();
        self.finish_transfers();
        self.repeat_changes();
    }

    /// The clock without a tick.
    pub fn set_now(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    /// Whether the member leads.
    pub fn is_leader(&self) -> bool {
        self.node.role() == Role::Leader
    }

    /// Whether it leads and has applied what earlier leaders committed.
    fn leads(&self) -> bool {
        self.is_leader() && self.led_term == Some(self.node.term())
    }

    /// Whether it has applied all that anybody can have committed, without asking.
    fn leads_alone(&self) -> bool {
        self.leads() && self.shared.is_sole_voter()
    }

    /// A leader tells only what this member has acknowledged; if it is not in the log, the disk is older than that, and
    /// voting on with it could lose what others were told is safe.
    fn lost_log(&mut self, message: &Message) -> bool {
        let last = keelson_store_raft::Log::last_index(self.node.log());
        let lost = message.get_msg_type() == MessageType::MsgHeartbeat
            && message.term >= self.node.term()
            && message.commit > last.max(self.applied);
        if lost {
            self.fatal = Some(Fatal::OldDisk {
                last,
                acknowledged: message.commit,
            });
        }
        lost
    }

    fn wait_for(&mut self, id: u64, answer: Answer) {
        let deadline_ms = self.now_ms + self.request_timeout_ms();
        self.pending.insert(id, Pending { answer, deadline_ms });
    }

    fn election_ms(&self) -> u64 {
        self.settings.election_ticks as u64 * self.settings.tick_ms
    }

    fn request_timeout_ms(&self) -> u64 {
        request_timeout_ms(self.election_ms())
    }

    fn progress(&self) -> Vec<(u64, u64, bool)> {
        if !self.is_leader() {
            return Vec::new();
        }
        let own = self.node.id();
        let conf = self.node.conf_state();
        let ids = conf.voters.iter().chain(&conf.learners);
        ids.filter_map(|id| {
            self.node
                .progress(*id)
                // A leader has always heard of itself; Raft notes that with the first check of its quorum only.
                .map(|(index, active)| (*id, index, active || *id == own))
        })
        .collect()
    }

    fn transfer(&mut self, to: u64, answer: oneshot::Sender<Result<(), ApiError>>) {
        if !self.is_leader() || self.stalled.is_some() {
            let _ = answer.send(Err(ApiError::NotLeader));
            return;
        }
        let voters = self.node.conf_state().voters;
        let is_candidate = |id: &u64| if to == 0 { *id != self.node.id() } else { *id == to };
        if !voters.iter().any(is_candidate) {
            let _ = answer.send(Err(ApiError::BadLeaderTransferee));
            return;
        }
        if to == self.node.id() {
            let _ = answer.send(Ok(()));
            return;
        }
        let to = self.start_transfer(to);
        self.transfers
            .push((to, self.now_ms + 2 * self.election_ms(), answer));
    }

    /// Starts a transfer and returns its target; 0 asks for the follower with the longest log. It returns 0 while no
    /// follower is active, which is so after each quorum check until one responds.
    fn start_transfer(&mut self, to: u64) -> u64 {
        let to = if to == 0 { self.best_follower() } else { to };
        if to != 0 {
            self.node.transfer_leader(to);
        }
        to
    }

    fn best_follower(&self) -> u64 {
        let conf = self.node.conf_state();
        let others = self.progress().into_iter();
        let others =
            others.filter(|(id, _, active)| *id != self.node.id() && *active && conf.voters.contains(id));
        others
            .max_by_key(|(_, index, _)| *index)
            .map_or(0, |(id, _, _)| id)
    }

    fn finish_transfers(&mut self) {
        let leader = self.node.leader();
        let now = self.now_ms;
        for (to, deadline, answer) in std::mem::take(&mut self.transfers) {
            let to = if to == 0 && self.stalled.is_none() {
                self.start_transfer(0)
            } else {
                to
            };
            if to != 0 && leader == to {
                let _ = answer.send(Ok(()));
            } else if now >= deadline {
                let _ = answer.send(Err(ApiError::TimeoutDueToLeaderFail));
            } else {
                self.transfers.push((to, deadline, answer));
            }
        }
    }

    fn expire_waiting(&mut self) {
        let now = self.now_ms;
        let late: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, pending)| pending.deadline_ms <= now || pending.answer.is_closed())
            .map(|(id, _)| *id)
            .collect();
        let error = if self.node.leader() == 0 {
            ApiError::TimeoutDueToLeaderFail
        } else {
            ApiError::Timeout
        };
        for id in late {
            if let Some(pending) = self.pending.remove(&id) {
                let _ = pending.answer.send(Err(error));
            }
        }
        self.unproposed.retain(|(id, _)| self.pending.contains_key(id));
        while self.reads.front().is_some_and(|batch| batch.deadline_ms <= now) {
            for read in self.reads.pop_front().into_iter().flat_map(|batch| batch.reads) {
                read.refuse(error);
            }
        }
    }

    fn refuse_all(&mut self, error: ApiError) {
        self.unproposed.clear();
        self.batch.clear();
        for (_, pending) in std::mem::take(&mut self.pending) {
            let _ = pending.answer.send(Err(error));
        }
        let batches = std::mem::take(&mut self.reads)
            .into_iter()
            .flat_map(|batch| batch.reads);
        for read in batches.chain(std::mem::take(&mut self.new_reads)) {
            read.refuse(error);
        }
    }
}

#[cfg(test)]
mod tests;
