//! Peer transport: one long-lived stream per member, requests forwarded to the leader, and chunked snapshots.
//!
//! A stream starts with `Hello`, which identifies cluster, sender and receiver. The response rejects a removed member
//! or one of another cluster, with the reason. Messages to an unreachable member are dropped, because Raft retries.

mod arrival;
mod client;
pub mod frame;
mod hash;
mod server;
mod snapshot;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::ApiError;
use keelson_store_mvcc::hash::KvHash;
use keelson_store_raft::{Message, Node};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::api::{Leader, Result as ApiResult};
use crate::limits::{PEER_QUEUE_BYTES_MAX, PEER_QUEUE_MESSAGES_MAX};
use crate::member::{Input, Shared, Transport};

use arrival::Arrivals;
pub use client::{Dialer, introduce, is_absent};
pub use frame::{Hello, Purpose, Welcome};
pub use hash::hashes;
pub use server::serve;

/// How often the way to a peer and back is measured.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Election timeouts without a leader after which a member believes that it was removed: elections are over by then.
const LEADERLESS_ELECTIONS: u32 = 10;

/// Who a member is, to its peers.
#[derive(Debug, Clone, Copy)]
pub struct Identity {
    pub cluster_id: u64,
    pub member_id: u64,
}

/// What goes to a peer.
enum Outgoing {
    /// With its share of `Link::room`.
    Raft(Box<Message>, OwnedSemaphorePermit),
    Ask(frame::Ask, oneshot::Sender<frame::Told>),
}

/// All peers of a member; clones share them.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    identity: Identity,
    dialer: Dialer,
    inputs: std::sync::mpsc::Sender<Input>,
    shared: Arc<Shared>,
    snapshots: PathBuf,
    arrivals: Arrivals,
    election: Duration,
    /// The leader, and when that changed last: never, before the first one since the start. Taken alone.
    led: Mutex<(u64, Option<Instant>)>,
    /// Guards the peers' queues; held for a look-up.
    links: Mutex<BTreeMap<u64, Link>>,
    next_ask: AtomicU64,
    /// A peer that cannot read compressed data has answered while compression was on.
    outdated_peer: Notify,
    runtime: tokio::runtime::Handle,
}

struct Link {
    urls: Vec<String>,
    queue: mpsc::Sender<Outgoing>,
    /// One permit for each byte of entries that the queue may still take.
    room: Arc<Semaphore>,
    /// The snapshot that is being sent.
    snapshot: Option<AbortHandle>,
}

impl Peers {
    /// Peers of a member with this election timeout; `known` are addresses from the flags, used until the members are known
    /// from the log.
    pub fn new(
        identity: Identity,
        dialer: Dialer,
        inputs: std::sync::mpsc::Sender<Input>,
        shared: Arc<Shared>,
        snapshots: PathBuf,
        election: Duration,
        known: &[pb::Member],
    ) -> Self {
        let peers = Self {
            inner: Arc::new(Inner {
                identity,
                dialer,
                inputs,
                shared: shared.clone(),
                snapshots,
                arrivals: Arrivals::default(),
                election,
                led: Mutex::default(),
                links: Mutex::default(),
                next_ask: AtomicU64::new(1),
                outdated_peer: Notify::new(),
                runtime: tokio::runtime::Handle::current(),
            }),
        };
        peers.update(known, false);
        let inner = peers.inner.clone();
        let mut leaders = shared.leader.subscribe();
        tokio::spawn(async move {
            while leaders.changed().await.is_ok() {
                *inner.led.lock() = (*leaders.borrow_and_update(), Some(Instant::now()));
            }
        });
        let follow = peers.clone();
        let mut members = shared.members.subscribe();
        tokio::spawn(async move {
            loop {
                let now = members.borrow_and_update().clone();
                if !now.is_empty() {
                    follow.update(&now, true);
                }
                if members.changed().await.is_err() {
                    return;
                }
            }
        });
        peers
    }

    /// Opens and closes streams so that there is one to each other member.
    fn update(&self, members: &[pb::Member], complete: bool) {
        let mut links = self.inner.links.lock();
        if complete {
            // A removed member is told so by the answer to its next message's stream.
            links.retain(|id, _| members.iter().any(|member| member.id == *id));
        }
        for member in members
            .iter()
            .filter(|member| member.id != self.inner.identity.member_id)
        {
            if links
                .get(&member.id)
                .is_some_and(|link| link.urls == member.peer_ur_ls)
            {
                continue;
            }
            let (queue, received) = mpsc::channel(PEER_QUEUE_MESSAGES_MAX);
            let probed = queue.downgrade();
            links.insert(
                member.id,
                Link {
                    urls: member.peer_ur_ls.clone(),
                    queue,
                    room: Arc::new(Semaphore::new(PEER_QUEUE_BYTES_MAX)),
                    snapshot: None,
                },
            );
            let inner = self.inner.clone();
            let (id, urls) = (member.id, member.peer_ur_ls.clone());
            self.inner.runtime.spawn(client::run(inner, id, urls, received));
            self.inner.runtime.spawn(probe(self.inner.clone(), id, probed));
        }
    }

    /// What the other members hold at a revision.
    pub async fn hashes(&self, revision: i64) -> Vec<(u64, KvHash)> {
        let inner = &self.inner;
        let members = inner.shared.members.borrow().clone();
        hashes(&inner.dialer, inner.identity, &members, revision).await
    }

    /// Waits until a peer that cannot read compressed data answers while compression is on.
    pub(crate) async fn outdated_peer(&self) {
        self.inner.outdated_peer.notified().await;
    }

    async fn ask(&self, leader: u64, ask: frame::Ask) -> ApiResult<frame::Told> {
        self.inner.ask_member(leader, ask).await
    }
}

impl Inner {
    async fn ask_member(&self, id: u64, ask: frame::Ask) -> ApiResult<frame::Told> {
        let queue = self.links.lock().get(&id).map(|link| link.queue.clone());
        self.ask(&queue.ok_or(ApiError::NoLeader)?, ask).await
    }

    async fn reads_compressed(&self, id: u64) -> ApiResult<bool> {
        let ping = frame::Ask::lease(frame::AskKind::Ping, 0);
        Ok(self.note_format(&self.ask_member(id, ping).await?))
    }

    /// Whether the peer that answered a ping reads compressed data.
    fn note_format(&self, reply: &frame::Told) -> bool {
        if !reply.known && self.shared.compresses() {
            self.outdated_peer.notify_waiters();
        }
        reply.known
    }

    /// Whether this member believes a peer that says it was removed. Not while it has a leader, nor during an election: the
    /// peer may have been started with `--force-new-cluster` beside a majority that is well. One that has just started has
    /// nobody else to believe, and a learner would take its last leader for one for ever.
    fn believes_removal(&self) -> bool {
        let (leader, changed) = *self.led.lock();
        let changed = changed.map(|changed| changed.elapsed());
        !is_led(leader, changed, self.election) || self.shared.is_learner()
    }

    async fn ask(&self, queue: &mpsc::Sender<Outgoing>, ask: frame::Ask) -> ApiResult<frame::Told> {
        let (answer, answered) = oneshot::channel();
        let id = self.next_ask.fetch_add(1, Ordering::Relaxed);
        let ask = frame::Ask { id, ..ask };
        queue
            .try_send(Outgoing::Ask(ask, answer))
            .map_err(|_| ApiError::Unhealthy)?;
        let timeout = Duration::from_secs(2);
        let reply = tokio::time::timeout(timeout, answered).await;
        match reply {
            Ok(Ok(reply)) if reply.not_leader => Err(ApiError::NotLeader),
            Ok(Ok(reply)) => Ok(reply),
            _ => Err(ApiError::Unhealthy),
        }
    }
}

/// Whether there is a leader (0: none) or may soon be one; that changed so long ago, or never.
fn is_led(leader: u64, changed: Option<Duration>, election: Duration) -> bool {
    leader != 0 || changed.is_some_and(|changed| changed < LEADERLESS_ELECTIONS * election)
}

/// Measures how long a peer takes to answer, until its queue is closed.
async fn probe(inner: Arc<Inner>, id: u64, queue: mpsc::WeakSender<Outgoing>) {
    // Shown from the first answer on: a member that never gave one has no time.
    let mut round_trips = None;
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let Some(queue) = queue.upgrade() else { return };
        let began = Instant::now();
        let reply = inner
            .ask(&queue, frame::Ask::lease(frame::AskKind::Ping, 0))
            .await;
        if let Ok(reply) = reply {
            inner.note_format(&reply);
            let times = round_trips.get_or_insert_with(|| inner.shared.metrics.round_trips_to(id));
            times.observe(began.elapsed().as_secs_f64());
        }
    }
}

impl Transport for Peers {
    fn send(&self, messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        let mut links = self.inner.links.lock();
        for message in messages {
            let to = message.to;
            let Some(link) = links.get_mut(&to) else { continue };
            if Node::<NoLog>::is_snapshot(&message) {
                let (inner, urls) = (self.inner.clone(), link.urls.clone());
                let sending = self.inner.runtime.spawn(snapshot::send(inner, urls, message));
                // Raft asks again when this member has lost its office meanwhile and has it back: the answer to what it asked
                // before would be taken for one to this.
                if let Some(older) = link.snapshot.replace(sending.abort_handle()) {
                    older.abort();
                }
                continue;
            }
            let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
            let room = link
                .room
                .clone()
                .try_acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
            if !room.is_ok_and(|room| {
                link.queue
                    .try_send(Outgoing::Raft(Box::new(message), room))
                    .is_ok()
            }) {
                self.inner.shared.metrics.sent_failures_to(to).inc();
                let _ = self.inner.inputs.send(Input::Unreachable(to));
            }
        }
    }
}

/// Only to name `Node`'s functions that need no log.
struct NoLog;

impl keelson_store_raft::Log for NoLog {
    fn first_index(&self) -> u64 {
        1
    }

    fn last_index(&self) -> u64 {
        0
    }

    fn read(
        &self,
        _: u64,
        _: u64,
        _: u64,
    ) -> Result<Vec<keelson_store_raft::Entry>, keelson_store_raft::LogError> {
        Ok(Vec::new())
    }
}

#[tonic::async_trait]
impl Leader for Peers {
    async fn lease_renew(&self, leader: u64, id: i64) -> ApiResult<Option<i64>> {
        let reply = self
            .ask(leader, frame::Ask::lease(frame::AskKind::LeaseRenew, id))
            .await?;
        Ok(reply.known.then_some(reply.seconds))
    }

    async fn lease_remaining(&self, leader: u64, id: i64) -> ApiResult<Option<i64>> {
        let reply = self
            .ask(leader, frame::Ask::lease(frame::AskKind::LeaseRemaining, id))
            .await?;
        Ok(reply.known.then_some(reply.seconds))
    }

    async fn progress(&self, leader: u64) -> ApiResult<Vec<(u64, u64, bool)>> {
        let reply = self
            .ask(leader, frame::Ask::lease(frame::AskKind::Progress, 0))
            .await?;
        let progress = reply.progress.iter();
        Ok(progress
            .map(|member| (member.id, member.index, member.active))
            .collect())
    }

    async fn answers(&self, member: u64) -> bool {
        let ping = frame::Ask::lease(frame::AskKind::Ping, 0);
        self.ask(member, ping).await.is_ok()
    }

    async fn reads_compressed(&self, member: u64) -> ApiResult<bool> {
        self.inner.reads_compressed(member).await
    }
}

#[cfg(test)]
mod tests;
