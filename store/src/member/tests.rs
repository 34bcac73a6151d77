//! A member with a keeper that does nothing.

mod leadership;
mod reads;
mod snapshots;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_disk::memory_engine::MemoryEngine;
use keelson_store_disk::{Engine, RealDisk};
use keelson_store_mvcc::Mvcc;
use keelson_store_mvcc::command::Op;
use keelson_store_mvcc::error::Failure;
use keelson_store_mvcc::limits::UNFLUSHED_BYTES_MAX;
use parking_lot::Mutex;

use super::open::{Engines, Layout, Opened};
use super::*;
use crate::limits::{DISK_RETRY_MS, FORWARDED_MESSAGES_MAX, SNAPSHOT_LOG_BYTES, SNAPSHOT_RETRY_MS};

const VALUE_BYTES: usize = 1 << 20;

/// An engine in memory for whoever asks.
struct InMemory;

impl Engines for InMemory {
    fn open(&self, _: &Path) -> Result<Arc<dyn Engine>, DiskError> {
        Ok(Arc::new(MemoryEngine::default()))
    }

    fn discard(&self, _: &Path) -> Result<(), DiskError> {
        Ok(())
    }

    fn list(&self, _: &Path) -> Vec<String> {
        Vec::new()
    }
}

/// Counts how often the member waited, and how often it asked for a snapshot.
#[derive(Clone, Default)]
struct Idle {
    /// Whether the engine cannot be written.
    fails: Arc<AtomicBool>,
    waited: Arc<AtomicUsize>,
    snapshots: Arc<AtomicUsize>,
}

impl Keeper for Idle {
    fn wake(&self) {}

    fn wait(&self) -> bool {
        self.waited.fetch_add(1, Ordering::Relaxed);
        !self.fails.load(Ordering::Relaxed)
    }

    fn snapshot(&self) {
        self.snapshots.fetch_add(1, Ordering::Relaxed);
    }

    fn restore(&self, _: &SnapshotBase) -> Result<(), Fatal> {
        Ok(())
    }
}

/// Keeps what would be sent.
#[derive(Clone, Default)]
struct Outbox(Arc<Mutex<Vec<Message>>>);

impl Transport for Outbox {
    fn send(&self, messages: Vec<Message>) {
        self.0.lock().extend(messages);
    }
}

/// The only member of its cluster.
fn alone(dir: &Path, keeper: &Idle) -> Member {
    one_of(1, dir, keeper, Outbox::default())
}

/// The first of so many members.
fn one_of(members: u64, dir: &Path, keeper: &Idle, outbox: Outbox) -> Member {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let layout = Layout::new(dir);
    let member = |id| pb::Member {
        id,
        ..Default::default()
    };
    let genesis = Genesis {
        cluster_id: 1,
        member_id: 1,
        members: (1..=members).map(member).collect(),
        peers: Vec::new(),
        restored: false,
    };
    open::create(&disk, &layout, &genesis).unwrap();
    let opened = open::open(&disk, &InMemory, &layout).unwrap();
    let conf = opened.conf_state();
    let settings = Settings {
        id: 1,
        election_ticks: 10,
        heartbeat_ticks: 1,
        tick_ms: 100,
        pre_vote: true,
        seed: 1,
        snapshot_count: 10,
        catch_up_entries: 10,
        append_bytes: 1 << 20,
    };
    let Opened { wal, state, base, .. } = opened;
    let shared = Arc::new(Shared::new(state, 1, 1, &conf));
    let keeper = Box::new(keeper.clone());
    let member = Opened::into_member(
        settings,
        wal,
        base,
        &layout,
        shared,
        Box::new(outbox),
        keeper,
        disk,
        0,
    );
    member.unwrap()
}

/// A message to the first member.
fn message(kind: MessageType, from: u64) -> Message {
    let mut message = Message::default();
    message.set_msg_type(kind);
    (message.from, message.to) = (from, 1);
    message
}

/// The first of three members.
struct Peer {
    member: Member,
    outbox: Outbox,
    /// The term of all messages.
    term: u64,
    _dir: tempfile::TempDir,
}

impl Peer {
    fn new() -> Self {
        let (dir, outbox) = (tempfile::tempdir().unwrap(), Outbox::default());
        let member = one_of(3, dir.path(), &Idle::default(), outbox.clone());
        Self {
            term: member.node.term() + 1,
            member,
            outbox,
            _dir: dir,
        }
    }

    fn follower() -> Self {
        let mut peer = Self::new();
        peer.receive(message(MessageType::MsgHeartbeat, 2));
        peer
    }

    fn leader() -> Self {
        let mut peer = Self::new();
        peer.member.node.campaign();
        peer.receive(message(MessageType::MsgRequestPreVoteResponse, 2));
        peer.receive(message(MessageType::MsgRequestVoteResponse, 2));
        let mut appended = message(MessageType::MsgAppendResponse, 2);
        appended.index = keelson_store_raft::Log::last_index(peer.member.node.log());
        peer.receive(appended);
        assert!(peer.member.leads());
        peer
    }

    fn receive(&mut self, message: Message) {
        self.member.step(Message {
            term: self.term,
            ..message
        });
        self.member.process().unwrap();
    }
}

/// Writes a value of `VALUE_BYTES`.
fn put(member: &mut Member, number: usize) {
    let mut answered = propose(member, number);
    assert!(matches!(answered.try_recv(), Ok(Ok(Response::Put(_)))));
}

/// The same, whatever becomes of it.
fn propose(member: &mut Member, number: usize) -> oneshot::Receiver<Result<Response, ApiError>> {
    let put = pb::PutRequest {
        key: format!("{number}").into(),
        value: vec![0; VALUE_BYTES].into(),
        ..Default::default()
    };
    let command = Command {
        id: number as u64 + 1,
        op: Some(Op::Put(put)),
        ..Default::default()
    };
    let (answer, answered) = oneshot::channel();
    member.take(Input::Propose(command, answer));
    member.process().unwrap();
    answered
}

/// The answer to a keep-alive.
fn renew(member: &mut Member, id: i64) -> Result<Option<i64>, ApiError> {
    let (answer, mut answered) = oneshot::channel();
    member.take(Input::LeaseRenew(id, answer));
    member.process().unwrap();
    answered.try_recv().unwrap()
}

#[test]
fn an_unknown_command_stops_the_member_without_being_applied() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = alone(dir.path(), &Idle::default());
    member.process().unwrap();
    let applied = member.shared.state.read().applied();
    // This is how an operation of a newer version decodes.
    let unknown = Command {
        id: 1,
        ..Default::default()
    };
    member.take(Input::Propose(unknown, oneshot::channel().0));
    let error = member.process().unwrap_err();
    assert!(error.to_string().contains("unknown command"), "{error}");
    assert_eq!(member.shared.state.read().applied(), applied);
}

#[test]
fn a_lease_has_not_ended_before_its_keys_are_gone() {
    const LEASE: i64 = 7;
    let dir = tempfile::tempdir().unwrap();
    let mut member = alone(dir.path(), &Idle::default());
    member.process().unwrap();
    let grant = pb::LeaseGrantRequest { ttl: 2, id: LEASE };
    let command = Command {
        op: Some(Op::LeaseGrant(grant)),
        ..Default::default()
    };
    member.take(Input::Propose(command, oneshot::channel().0));
    member.process().unwrap();
    member.set_now(1_999);
    assert_eq!(renew(&mut member, LEASE), Ok(Some(2)));
    member.set_now(3_999);
    let again = Err(ApiError::NotLeader);
    assert_eq!(renew(&mut member, LEASE), again, "it is still there");
    member.tick(4_000, 1);
    member.process().unwrap();
    assert!(!member.shared.state.read().leases().exists(LEASE));
    assert_eq!(renew(&mut member, LEASE), Ok(None));
}

#[test]
fn retries_a_read_overtaken_by_compaction() {
    let state = Mvcc::open(Arc::new(MemoryEngine::default())).unwrap();
    let shared = Shared::new(state, 1, 1, &Default::default());
    let compact = || {
        let request = pb::CompactionRequest {
            revision: 1,
            physical: false,
        };
        let command = Command {
            op: Some(Op::Compact(request)),
            ..Default::default()
        };
        shared.state.write().apply(1, 1, command).unwrap().unwrap();
    };
    let outcome = shared.read_apart(
        |state| Ok(state.compacted()),
        |compacted, _, _| {
            if compacted == 0 {
                compact();
                return Err(ApiError::Compacted.into());
            }
            Ok(compacted)
        },
    );
    assert!(matches!(outcome, Ok(1)));
    let missing = shared.read_apart(|_| Ok(()), |(), _, _| Err::<(), _>(ApiError::Compacted.into()));
    assert!(
        matches!(missing, Err(Failure::Read(_))),
        "nothing has overtaken it"
    );
}

#[test]
fn writers_wait_for_an_engine_that_is_far_behind() {
    let dir = tempfile::tempdir().unwrap();
    let keeper = Idle::default();
    let waited = || keeper.waited.load(Ordering::Relaxed);
    let mut member = alone(dir.path(), &keeper);
    member.process().unwrap();
    let held = member.shared.metrics.held_at("unflushed_bytes");
    for number in 0..=UNFLUSHED_BYTES_MAX / VALUE_BYTES {
        assert_eq!(waited(), 0, "after {number} MiB");
        put(&mut member, number);
        if waited() > 0 {
            break;
        }
    }
    assert_eq!((waited(), held.get()), (1, 1));
}

/// What is applied is in memory until the engine has it.
#[test]
fn nothing_is_applied_while_an_engine_far_behind_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let keeper = Idle::default();
    keeper.fails.store(true, Ordering::Relaxed);
    let mut member = alone(dir.path(), &keeper);
    member.process().unwrap();
    let mut number = 0;
    while keeper.waited.load(Ordering::Relaxed) == 0 {
        put(&mut member, number);
        number += 1;
    }
    let (shared, applied) = (member.shared.clone(), member.applied);
    let mut answered = propose(&mut member, number);
    assert!(answered.try_recv().is_err());
    assert!(shared.disk_full(), "writes are taken");
    member.set_now(DISK_RETRY_MS);
    member.process().unwrap();
    assert_eq!(member.applied, applied);
    keeper.fails.store(false, Ordering::Relaxed);
    member.set_now(2 * DISK_RETRY_MS);
    member.process().unwrap();
    assert!(matches!(answered.try_recv(), Ok(Ok(Response::Put(_)))));
    assert!(!shared.disk_full());
}

#[test]
fn a_snapshot_that_failed_is_not_tried_again_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let keeper = Idle::default();
    let asked = || keeper.snapshots.load(Ordering::Relaxed);
    let mut member = alone(dir.path(), &keeper);
    member.process().unwrap();
    for number in 0..SNAPSHOT_LOG_BYTES as usize / VALUE_BYTES {
        assert_eq!(asked(), 0, "after {number} MiB");
        put(&mut member, number);
    }
    assert_eq!(asked(), 1);
    member.take(Input::SnapshotDone(Err("no room".to_owned())));
    member.process().unwrap();
    assert_eq!(asked(), 1);
    member.set_now(SNAPSHOT_RETRY_MS);
    member.process().unwrap();
    assert_eq!(asked(), 2);
}

#[test]
fn low_disk_state_survives_a_successful_log_write() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = alone(dir.path(), &Idle::default());
    member.process().unwrap();
    let shared = member.shared.clone();
    shared.set_disk_low(true);
    put(&mut member, 0);
    assert!(shared.disk_full());
    shared.set_disk_low(false);
    assert!(!shared.disk_full());
}

#[test]
fn a_lost_snapshot_is_written_again_though_nothing_is_new() {
    let dir = tempfile::tempdir().unwrap();
    let keeper = Idle::default();
    let asked = || keeper.snapshots.load(Ordering::Relaxed);
    let mut member = alone(dir.path(), &keeper);
    member.process().unwrap();
    let base = SnapshotBase {
        index: member.applied,
        term: member.node.term(),
        conf_state: member.node.conf_state(),
        has_file: true,
    };
    for times in 1..=2 {
        member.take(Input::SnapshotDone(Ok(base.clone())));
        member.process().unwrap();
        assert_eq!(asked(), times - 1, "it is there");
        member.take(Input::SnapshotLost(base.index - 1));
        member.take(Input::SnapshotLost(base.index));
        member.process().unwrap();
        assert_eq!(asked(), times);
    }
}

#[test]
fn commands_that_others_forward_wait_for_the_next_leader() {
    const BEYOND: usize = 10;
    let (dir, outbox) = (tempfile::tempdir().unwrap(), Outbox::default());
    let mut member = one_of(3, dir.path(), &Idle::default(), outbox.clone());
    member.process().unwrap();
    let mut proposal = message(MessageType::MsgPropose, 2);
    proposal.entries.push(Entry::default());
    for _ in 0..FORWARDED_MESSAGES_MAX + BEYOND {
        member.take(Input::Message(Box::new(proposal.clone())));
    }
    member.process().unwrap();
    let forwarded = || {
        let sent = outbox.0.lock();
        let proposals = sent
            .iter()
            .filter(|message| message.get_msg_type() == MessageType::MsgPropose);
        proposals.filter(|message| message.to == 3).count()
    };
    assert_eq!(forwarded(), 0);
    let refused = member.shared.metrics.refused_at("forwarded_messages");
    assert_eq!(refused.get(), BEYOND as u64);
    let mut heartbeat = message(MessageType::MsgHeartbeat, 3);
    heartbeat.term = 5;
    member.take(Input::Message(Box::new(heartbeat)));
    member.process().unwrap();
    assert_eq!(forwarded(), FORWARDED_MESSAGES_MAX);
}
