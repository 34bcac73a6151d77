//! Watch streams with slow clients that use every feature: many watchers per stream, cancellation and reuse of IDs,
//! fragmented responses, and requested and periodic progress notifications.
//!
//! The store's streams (`kube_store::service::watches`) run on one state with small limits, and `watching::Truth`
//! checks the deliveries. `world` covers watches across crashes and members.

use std::sync::Arc;

use bytes::Bytes;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::watch_create_request::FilterType;
use keelson_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use keelson_proto::etcd::mvccpb::Event;
use keelson_store_disk::memory_engine::MemoryEngine;
use keelson_store_mvcc::Mvcc;
use keelson_store_mvcc::auth::Caller;
use keelson_store_mvcc::command::{Command, Op};
use keelson_store_mvcc::watch::Interest;
use kube_store::member::Shared;
use kube_store::service::watch_codec::Outgoing;
use kube_store::service::watches::{Bounds, Watches};

use crate::chance::Chance;
use crate::client::{self, GROUPS};
use crate::watching::{Delivery, Truth, Watcher};

/// Small, so that watchers lag and responses come in pieces.
const BOUNDS: Bounds = Bounds {
    queue_events: 6,
    queue_bytes: 900,
    response_bytes: 70,
};
/// Times something may happen in a run.
const STEPS: usize = 1_200;
/// Times a client may ask in the end until it has everything.
const POLLS_MAX: usize = 2_000;

/// A promise that a stream breaks on purpose, to see the judgement notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Breach {
    /// The first piece of a response does not arrive.
    LostPiece,
    /// Progress is told although events still wait.
    EarlyProgress,
    /// A watch that is made again starts one revision too early.
    EarlyResume,
}

/// What a run did: a test can see that it was not idle.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Summary {
    pub delivered: usize,
    pub pieces: usize,
    pub cancelled: usize,
    pub progress: usize,
    pub compacted: usize,
    /// Times a queue was full.
    pub lagged: u64,
}

/// Where a watch is, as its client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Gone,
    /// Its creation was asked for.
    Asked,
    Live,
    /// Its end was asked for; `again`: and, at once, another one under its id.
    Leaving {
        again: bool,
    },
}

struct Watch {
    watcher: Watcher,
    /// The next revision it has not seen; 0 before it has begun.
    next: i64,
    phase: Phase,
    in_pieces: bool,
    pieces: Vec<Event>,
}

struct Client {
    watches: Watches,
    watched: Vec<Watch>,
}

/// One run's world.
struct World {
    chance: Chance,
    shared: Arc<Shared>,
    index: u64,
    truth: Truth,
    breach: Option<Breach>,
    /// Nothing is written any more, and no promise broken.
    calm: bool,
    summary: Summary,
}

/// Runs one seed; the error says which promise was not kept.
pub fn run(seed: u64, breach: Option<Breach>) -> Result<Summary, String> {
    let state = Mvcc::open(Arc::new(MemoryEngine::default())).map_err(|error| error.to_string())?;
    let shared = Arc::new(Shared::new(state, 7, 1, &Default::default()));
    let mut world = World {
        chance: Chance::new(seed),
        shared: shared.clone(),
        index: 0,
        truth: Truth::new(),
        breach,
        calm: false,
        summary: Summary::default(),
    };
    let mut clients: Vec<Client> = (0..3).map(|_| client(&shared)).collect();
    for _ in 0..STEPS {
        world.change()?;
        for client in &mut clients {
            if world.chance.per_mille(250) {
                client.ask(&mut world);
                let most = world.chance.place(8);
                client.take(&mut world, most)?;
            }
        }
    }
    world.calm = true;
    for client in &mut clients {
        client.settle(&mut world)?;
        for (number, watch) in client.watched.iter().enumerate() {
            let checked = world.truth.check(&watch.watcher);
            checked.map_err(|error| format!("watch {}: {error}", number + 1))?;
            world.summary.delivered += watch.watcher.deliveries.len();
        }
    }
    world.summary.lagged = shared.metrics.held_at("watch_queue").get();
    Ok(world.summary)
}

fn client(shared: &Arc<Shared>) -> Client {
    let interest = |key: &str, end: &str, no_put, no_delete, prev_kv| Interest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        range_end: Bytes::copy_from_slice(end.as_bytes()),
        no_put,
        no_delete,
        prev_kv,
    };
    let interests = [
        (interest("k/", "k0", false, false, false), 0, true),
        (interest("k/", "k0", false, false, true), 1, true),
        (interest("k/0/0", "", false, false, false), 0, false),
        (interest("k/1/", "k/3/", false, true, true), 30, true),
        (interest("a", "\0", true, false, false), 0, false),
    ];
    let watch = |(interest, next, in_pieces)| Watch {
        watcher: Watcher::new(interest, next),
        next,
        phase: Phase::Gone,
        in_pieces,
        pieces: Vec::new(),
    };
    Client {
        watches: Watches::new(shared.clone(), BOUNDS),
        watched: interests.into_iter().map(watch).collect(),
    }
}

impl World {
    /// Something is written, or history is forgotten.
    fn change(&mut self) -> Result<(), String> {
        let op = if self.chance.per_mille(8) && self.truth.revision > 10 {
            let revision = self.truth.revision - i64::try_from(self.chance.below(6)).unwrap_or(0);
            Some(Op::Compact(pb::CompactionRequest {
                revision,
                physical: false,
            }))
        } else if self.chance.per_mille(500) {
            let call = client::choose(&mut self.chance, self.index);
            client::command(self.chance.place(GROUPS), &call)
        } else {
            None
        };
        let Some(op) = op else { return Ok(()) };
        self.index += 1;
        let command = Command {
            id: self.index,
            op: Some(op),
            ..Default::default()
        };
        let mut state = self.shared.state.write();
        // A compaction of what is compacted is refused, which is as good.
        let _ = state
            .apply(self.index, 1, command)
            .map_err(|error| error.to_string())?;
        self.truth.extend(&state)?;
        while state.compact_step() {}
        Ok(())
    }
}

impl Client {
    /// Asks for this and that.
    fn ask(&mut self, world: &mut World) {
        for place in 0..self.watched.len() {
            match self.watched[place].phase {
                Phase::Gone if world.chance.per_mille(300) => self.create(place, world),
                Phase::Live if world.chance.per_mille(20) => {
                    let again = world.chance.per_mille(500);
                    world.summary.cancelled += 1;
                    self.cancel(place);
                    if again {
                        self.create(place, world);
                    }
                    self.watched[place].phase = Phase::Leaving { again };
                }
                _ => {}
            }
        }
        if world.chance.per_mille(200) {
            self.ask_progress(world);
        }
        if world.chance.per_mille(100) {
            self.watches.periodic_progress();
        }
    }

    fn create(&mut self, place: usize, world: &World) {
        let watch = &mut self.watched[place];
        let interest = &watch.watcher.interest;
        let early = i64::from(world.breach == Some(Breach::EarlyResume) && watch.next > 1 && !world.calm);
        let filters = [
            (interest.no_put, FilterType::Noput),
            (interest.no_delete, FilterType::Nodelete),
        ];
        let filters = filters.into_iter().filter(|(wanted, _)| *wanted);
        let create = pb::WatchCreateRequest {
            key: interest.key.clone(),
            range_end: interest.range_end.clone(),
            start_revision: watch.next - early,
            prev_kv: interest.prev_kv,
            filters: filters.map(|(_, filter)| filter as i32).collect(),
            progress_notify: true,
            watch_id: id(place),
            fragment: watch.in_pieces,
        };
        watch.phase = Phase::Asked;
        self.request(RequestUnion::CreateRequest(create));
    }

    fn cancel(&mut self, place: usize) {
        self.request(RequestUnion::CancelRequest(pb::WatchCancelRequest {
            watch_id: id(place),
        }));
    }

    fn ask_progress(&mut self, world: &mut World) {
        if world.breach == Some(Breach::EarlyProgress) {
            let revision = world.shared.state.read().hub.revision();
            self.progress(revision, world);
        } else {
            self.request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        }
    }

    fn request(&mut self, request: RequestUnion) {
        match request {
            RequestUnion::CreateRequest(request) => self.watches.create(request, Ok(Caller::nobody())),
            RequestUnion::CancelRequest(request) => self.watches.cancel(request.watch_id),
            RequestUnion::ProgressRequest(_) => self.watches.request_progress(),
        }
    }

    /// Takes so many responses, if there are as many.
    fn take(&mut self, world: &mut World, most: usize) -> Result<(), String> {
        for _ in 0..most {
            let Some(next) = self.watches.next_answer() else {
                break;
            };
            let outgoing = next.map_err(|status| format!("the stream ended: {}", status.message()))?;
            let response = match outgoing {
                Outgoing::Response(response) => response,
                Outgoing::Events { head, events } => pb::WatchResponse {
                    events: events.list.clone(),
                    ..head
                },
            };
            self.receive(response, world)?;
        }
        Ok(())
    }

    fn receive(&mut self, response: pb::WatchResponse, world: &mut World) -> Result<(), String> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let Some(place) = usize::try_from(response.watch_id - 1).ok() else {
            if response.created || response.canceled || !response.events.is_empty() {
                return Err(format!("nobody's response: {response:?}"));
            }
            self.progress(revision, world);
            return Ok(());
        };
        let watch = &mut self.watched[place];
        if response.created {
            if watch.next == 0 {
                watch.next = revision + 1;
                watch.watcher = Watcher::new(watch.watcher.interest.clone(), watch.next);
            }
            watch.pieces.clear();
            watch.phase = Phase::Live;
        } else if response.canceled {
            if response.compact_revision > 0 {
                world.summary.compacted += 1;
                watch.next = watch.next.max(response.compact_revision);
                watch
                    .watcher
                    .deliveries
                    .push(Delivery::Compacted(response.compact_revision));
            }
            watch.phase = match watch.phase {
                Phase::Leaving { again: true } => Phase::Asked,
                _ => Phase::Gone,
            };
        } else {
            watch.events(response, revision, world)?;
        }
        Ok(())
    }

    /// Everything up to a revision has been sent to all watchers that are there.
    fn progress(&mut self, revision: i64, world: &mut World) {
        for watch in self.watched.iter_mut().filter(|watch| watch.phase == Phase::Live) {
            world.summary.progress += 1;
            watch.progress(revision);
        }
    }

    /// Asks until it has everything.
    fn settle(&mut self, world: &mut World) -> Result<(), String> {
        for _ in 0..POLLS_MAX {
            let last = world.truth.revision;
            if self.watched.iter().all(|watch| watch.next > last) {
                return Ok(());
            }
            for place in 0..self.watched.len() {
                if self.watched[place].phase == Phase::Gone {
                    self.create(place, world);
                }
            }
            // One that begins after all there is keeps progress from the others, unless each is asked.
            self.watches.periodic_progress();
            self.take(world, 10)?;
        }
        let behind: Vec<(i64, Phase)> = self
            .watched
            .iter()
            .map(|watch| (watch.next, watch.phase))
            .collect();
        Err(format!(
            "never delivered up to {}: {behind:?}",
            world.truth.revision
        ))
    }
}

impl Watch {
    fn events(
        &mut self,
        response: pb::WatchResponse,
        revision: i64,
        world: &mut World,
    ) -> Result<(), String> {
        match self.phase {
            Phase::Live | Phase::Leaving { again: false } => {}
            // They are of the watch that was before, and come again with the next one.
            Phase::Leaving { again: true } => return Ok(()),
            Phase::Gone | Phase::Asked => return Err(format!("{revision} came to a watch that is not")),
        }
        if response.events.is_empty() {
            self.progress(revision);
            return Ok(());
        }
        if response.fragment {
            if !self.in_pieces {
                return Err(format!("{revision} came in pieces, which nobody wanted"));
            }
            world.summary.pieces += 1;
            if world.breach != Some(Breach::LostPiece) {
                self.pieces.extend(response.events);
            }
            return Ok(());
        }
        let mut list = std::mem::take(&mut self.pieces);
        list.extend(response.events);
        self.next = revision + 1;
        self.watcher.deliveries.push(Delivery::Events(revision, list));
        Ok(())
    }

    fn progress(&mut self, revision: i64) {
        self.next = self.next.max(revision + 1);
        self.watcher.deliveries.push(Delivery::Progress(revision));
    }
}

/// A watch's id, by its place.
fn id(place: usize) -> i64 {
    i64::try_from(place).unwrap_or(0) + 1
}
