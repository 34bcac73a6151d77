//! The watchers of one stream, which share a queue. `watch_stream` provides the clock and the client.
//!
//! The hub pushes events into the queue (`Queue`, an `Outlet`). When it is full, the hub drops the watcher, which is
//! marked as lagging. Once the queue is drained, the stream reads the missed events from history and re-registers the
//! watcher under the state lock. Order per watcher: queued events, then history, then the hub again.
//!
//! A progress request is answered when all watchers of the stream have started and none lags. The response is a marker
//! queued under the state's read lock, so all events up to that revision precede it. A watcher that starts at a future
//! revision gets no progress notification before it, because its client would resume from there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use futures::task::AtomicWaker;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::watch_create_request::FilterType;
use keelson_proto::etcd::mvccpb::Event;
use keelson_store_mvcc::auth::Caller;
use keelson_store_mvcc::error::Failure;
use keelson_store_mvcc::range::End;
use keelson_store_mvcc::watch::{Events, Interest, MissedPlan, Outlet};
use keelson_store_mvcc::{ApiError, Mvcc};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use tokio::sync::Notify;
use tonic::Status;

use super::lagging::Lagging;
use super::status;
use super::watch_codec::Outgoing;
use crate::limits::WATCHERS_PER_STREAM_MAX;
use crate::member::Shared;

/// The id of answers that belong to no watcher.
const NO_WATCHER: i64 = -1;

/// Events, responses and progress markers on their way to the client.
struct Queue {
    inner: Mutex<Inner>,
    waker: AtomicWaker,
    ended: Notify,
    /// How often it was full.
    held: Counter,
    bounds: Bounds,
}

/// Guarded by `Queue::inner`, which is taken last: under the state's lock or alone.
#[derive(Default)]
struct Inner {
    items: VecDeque<Item>,
    /// Those of them that are no events.
    responses: usize,
    events: usize,
    bytes: usize,
    lagging: Lagging,
    end: Option<Status>,
}

enum Item {
    Events(i64, Arc<Events>),
    Response(pb::WatchResponse),
    /// Everything up to the revision was before this.
    Progress(i64),
}

impl Inner {
    /// Adds what is no events.
    fn respond(&mut self, item: Item) {
        self.responses += 1;
        self.items.push_back(item);
    }
}

impl Outlet for Queue {
    fn push(&self, watcher: i64, events: &Arc<Events>) -> bool {
        let mut inner = self.inner.lock();
        let size = events.bytes;
        let full = inner.events + events.list.len() > self.bounds.queue_events
            || inner.bytes + size > self.bounds.queue_bytes;
        if full && inner.events > 0 {
            inner.lagging.insert(watcher, events.revision);
            self.held.inc();
            return false;
        }
        inner.events += events.list.len();
        inner.bytes += size;
        inner.items.push_back(Item::Events(watcher, events.clone()));
        drop(inner);
        self.waker.wake();
        true
    }

    fn lag(&self, watcher: i64, from: i64) {
        self.inner.lock().lagging.insert(watcher, from);
        self.waker.wake();
    }
}

impl Queue {
    /// Drops what waits for a watcher that is gone: another may come under its id, and progress must not be told
    /// without the events before it.
    fn forget(&self, watcher: i64) {
        let mut inner = self.inner.lock();
        inner.lagging.remove(watcher);
        let (mut events, mut bytes, mut responses) = (0, 0, 0);
        inner.items.retain(|item| match item {
            Item::Events(id, batch) if *id == watcher => {
                events += batch.list.len();
                bytes += batch.bytes;
                false
            }
            Item::Response(response) => {
                let stays = response.watch_id != watcher || response.created || response.canceled;
                responses += usize::from(!stays);
                stays
            }
            _ => true,
        });
        inner.events -= events;
        inner.bytes -= bytes;
        inner.responses -= responses;
    }
}

/// Ends a stream from outside.
pub struct Ender(Arc<Queue>);

impl Ender {
    /// Ends it with an error.
    pub fn end(&self, status: Status) {
        self.0.inner.lock().end = Some(status);
        self.0.waker.wake();
    }

    /// Returns when the stream is gone.
    pub async fn ended(&self) {
        self.0.ended.notified().await;
    }
}

struct Watcher {
    interest: Interest,
    /// No event before this is sent.
    start: i64,
    progress_notify: bool,
    fragment: bool,
    /// Whether something was sent since the last periodic progress.
    active: bool,
}

/// What a stream holds, and how long its responses get.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    pub queue_events: usize,
    pub queue_bytes: usize,
    /// Longer responses go out in pieces to clients that take those.
    pub response_bytes: usize,
}

/// The watchers of a stream.
pub struct Watches {
    shared: Arc<Shared>,
    bounds: Bounds,
    queue: Arc<Queue>,
    watchers: BTreeMap<i64, Watcher>,
    /// The revisions that watchers were asked to start at when those were yet to come, and their ids.
    awaited: BTreeSet<(i64, i64)>,
    next_id: i64,
    /// Made by catching up or by fragmenting; sent before the queue goes on.
    ready: VecDeque<Outgoing>,
    progress_wanted: bool,
}

impl Watches {
    /// None yet.
    pub fn new(shared: Arc<Shared>, bounds: Bounds) -> Self {
        shared.metrics.watch_streams.inc();
        let inner = Inner {
            lagging: Lagging::new(shared.metrics.slow_watchers.clone()),
            ..Default::default()
        };
        let queue = Arc::new(Queue {
            inner: Mutex::new(inner),
            waker: AtomicWaker::new(),
            ended: Notify::new(),
            held: shared.metrics.held_at("watch_queue"),
            bounds,
        });
        Self {
            shared,
            bounds,
            queue,
            watchers: BTreeMap::new(),
            awaited: BTreeSet::new(),
            next_id: 0,
            ready: VecDeque::new(),
            progress_wanted: false,
        }
    }

    /// Whom to wake when there is something new.
    pub fn register(&self, waker: &Waker) {
        self.queue.waker.register(waker);
    }

    fn header(&self, revision: i64) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            cluster_id: self.shared.cluster_id,
            member_id: self.shared.member_id,
            revision,
            raft_term: self.shared.term(),
        })
    }

    /// A handle to end it.
    pub fn ender(&self) -> Ender {
        Ender(self.queue.clone())
    }

    fn outlet(&self) -> Arc<dyn Outlet> {
        self.queue.clone()
    }

    /// Tells how far all watchers are, as soon as that can be told.
    pub fn request_progress(&mut self) {
        self.progress_wanted = true;
        self.answer_progress();
    }

    /// Adds a watcher for whoever asks, if it is known who that is.
    pub fn create(&mut self, mut request: pb::WatchCreateRequest, caller: Result<Caller, Status>) {
        if request.key.is_empty() {
            // It stands for the first one.
            request.key = bytes::Bytes::from_static(&[0]);
        }
        let revision = self.shared.state.read().revision();
        let refused = self.check(&request, caller);
        let id = match refused {
            Ok(id) => id,
            Err(reason) => {
                self.respond(pb::WatchResponse {
                    header: self.header(revision),
                    watch_id: NO_WATCHER,
                    created: true,
                    canceled: true,
                    cancel_reason: reason,
                    ..Default::default()
                });
                return;
            }
        };
        let filters = |filter: FilterType| request.filters.contains(&(filter as i32));
        let interest = Interest {
            no_put: filters(FilterType::Noput),
            no_delete: filters(FilterType::Nodelete),
            prev_kv: request.prev_kv,
            key: request.key,
            range_end: request.range_end,
        };
        self.respond(pb::WatchResponse {
            header: self.header(revision),
            watch_id: id,
            created: true,
            ..Default::default()
        });
        let mut state = self.shared.state.write();
        let current = state.revision();
        // A client goes on from the revision it was told, which others may have passed meanwhile.
        let start = if request.start_revision > 0 {
            request.start_revision
        } else {
            revision + 1
        };
        if start > current {
            state.hub.join(&interest, id, self.outlet());
        } else {
            self.queue.lag(id, start);
        }
        drop(state);
        if request.start_revision > current {
            self.awaited.insert((request.start_revision, id));
        }
        self.shared.metrics.watchers.inc();
        self.watchers.insert(
            id,
            Watcher {
                interest,
                start,
                progress_notify: request.progress_notify,
                fragment: request.fragment,
                active: false,
            },
        );
    }

    /// The new watcher's id, or why there is none.
    fn check(
        &mut self,
        request: &pb::WatchCreateRequest,
        caller: Result<Caller, Status>,
    ) -> Result<i64, String> {
        if request.start_revision < 0 {
            return Err(ApiError::Compacted.text().to_owned());
        }
        if self.watchers.len() >= WATCHERS_PER_STREAM_MAX {
            self.shared.metrics.refuse("watchers");
            return Err("kube-store: too many watchers on this stream".to_owned());
        }
        let allowed = caller.and_then(|caller| {
            let state = self.shared.state.read();
            let allowed = state
                .auth()
                .check_range(&caller, &request.key, &request.range_end);
            allowed.map_err(status)
        });
        // A reason is text alone, so etcd gives the whole status in it.
        allowed
            .map_err(|error| format!("rpc error: code = {:?} desc = {}", error.code(), error.message()))?;
        if let End::Before(end) = End::parse(&request.range_end)
            && end <= &request.key[..]
        {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        if request.watch_id != 0 {
            if self.watchers.contains_key(&request.watch_id) {
                return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
            }
            return Ok(request.watch_id);
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok(self.next_id - 1)
    }

    /// Ends a watcher.
    pub fn cancel(&mut self, id: i64) {
        if self.remove(id) {
            let header = {
                let revision = self.shared.state.read().revision();
                self.header(revision)
            };
            self.respond(pb::WatchResponse {
                header,
                watch_id: id,
                canceled: true,
                ..Default::default()
            });
        }
    }

    fn remove(&mut self, id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else {
            return false;
        };
        self.awaited.remove(&(watcher.start, id));
        self.shared
            .state
            .write()
            .hub
            .leave(&watcher.interest, id, &self.outlet());
        self.queue.forget(id);
        self.shared.metrics.watchers.dec();
        true
    }

    fn respond(&self, response: pb::WatchResponse) {
        self.queue.inner.lock().respond(Item::Response(response));
    }

    /// Answers that wait to be sent, beside events.
    pub fn responses(&self) -> usize {
        self.queue.inner.lock().responses
    }

    /// Marks progress in the queue if it is wanted and every watcher has begun and been given everything; whether it did.
    fn answer_progress(&mut self) -> bool {
        // There is none without watchers.
        self.progress_wanted &= !self.watchers.is_empty();
        if !self.progress_wanted {
            return false;
        }
        let state = self.shared.state.read();
        let revision = state.hub.revision();
        let mut inner = self.queue.inner.lock();
        let awaits = self.awaited.last().is_some_and(|(start, _)| *start > revision);
        if awaits || !inner.lagging.is_empty() {
            return false;
        }
        inner.respond(Item::Progress(revision));
        self.progress_wanted = false;
        true
    }

    /// Progress for watchers that asked for it and have had nothing to see lately.
    pub fn periodic_progress(&mut self) {
        let quiet: Vec<(i64, i64)> = {
            let inner = self.queue.inner.lock();
            let lags = |id: &i64| inner.lagging.has(*id);
            self.watchers
                .iter()
                .filter(|(id, watcher)| watcher.progress_notify && !watcher.active && !lags(id))
                .map(|(id, watcher)| (watcher.start, *id))
                .collect()
        };
        let state = self.shared.state.read();
        let revision = state.hub.revision();
        let header = self.header(revision);
        let mut inner = self.queue.inner.lock();
        for (start, id) in quiet {
            let awaits = start > revision && self.awaited.contains(&(start, id));
            if !awaits && !inner.lagging.has(id) {
                inner.respond(Item::Response(pb::WatchResponse {
                    header,
                    watch_id: id,
                    ..Default::default()
                }));
            }
        }
        drop(inner);
        drop(state);
        for watcher in self.watchers.values_mut() {
            watcher.active = false;
        }
    }

    /// Reads some of what one lagging watcher missed; false when none lags.
    fn catch_up(&mut self) -> bool {
        let next = self.queue.inner.lock().lagging.first();
        let Some((id, from)) = next else { return false };
        let Some(watcher) = self.watchers.get(&id) else {
            self.queue.inner.lock().lagging.remove(id);
            return true;
        };
        let interest = watcher.interest.clone();
        // A watch that starts in the future missed nothing before that, so compaction up to there does not end it.
        let from = from.max(watcher.start);
        let plan = |state: &Mvcc| state.plan_missed(&interest, from);
        match self.shared.read_apart(plan, MissedPlan::read) {
            Ok(missed) => {
                for events in &missed.batches {
                    self.emit(id, events);
                }
                let mut state = self.shared.state.write();
                let mut inner = self.queue.inner.lock();
                if state.revision() == missed.upto {
                    inner.lagging.remove(id);
                    drop(inner);
                    state.hub.join(&interest, id, self.outlet());
                } else {
                    inner.lagging.insert(id, missed.upto + 1);
                }
            }
            Err(Failure::Api(ApiError::Compacted)) => {
                let compacted = self.shared.state.read().compacted();
                self.remove(id);
                self.ready.push_back(Outgoing::Response(pb::WatchResponse {
                    // etcd's: what the watch was at is not known any more.
                    header: self.header(0),
                    watch_id: id,
                    canceled: true,
                    compact_revision: compacted,
                    ..Default::default()
                }));
            }
            Err(error) => {
                tracing::error!(%error, "a watcher cannot read history");
                self.queue.inner.lock().lagging.remove(id);
                self.ender().end(status(ApiError::Corrupt));
            }
        }
        true
    }

    /// Makes a watcher's response, in pieces if it is long and the client takes pieces.
    fn emit(&mut self, id: i64, events: &Arc<Events>) {
        let header = self.header(events.revision);
        let Some(watcher) = self.watchers.get_mut(&id) else {
            return;
        };
        if events.revision < watcher.start {
            return;
        }
        watcher.active = true;
        let head = pb::WatchResponse {
            header,
            watch_id: id,
            ..Default::default()
        };
        let limit = self.bounds.response_bytes;
        let long = || head.encoded_len() + events.encoded().len() >= limit;
        if !watcher.fragment || events.bytes < limit || !long() {
            let events = events.clone();
            self.ready.push_back(Outgoing::Events { head, events });
            return;
        }
        let mut pieces: Vec<Vec<Event>> = vec![Vec::new()];
        let mut bytes = 0;
        for event in events.list.iter().cloned() {
            let length = event.encoded_len();
            if bytes + length > limit && bytes > 0 {
                pieces.push(Vec::new());
                bytes = 0;
            }
            bytes += length;
            pieces.last_mut().expect("starts with one piece").push(event);
        }
        let last = pieces.len() - 1;
        for (number, events) in pieces.into_iter().enumerate() {
            self.ready.push_back(Outgoing::Response(pb::WatchResponse {
                fragment: number != last,
                events,
                ..head.clone()
            }));
        }
    }

    /// What is sent next, if there is anything; an error ends the stream.
    pub fn next_answer(&mut self) -> Option<Result<Outgoing, Status>> {
        if let Some(end) = self.queue.inner.lock().end.take() {
            return Some(Err(end));
        }
        self.next_item().map(Ok)
    }

    fn next_item(&mut self) -> Option<Outgoing> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Some(response);
            }
            let item = {
                let mut inner = self.queue.inner.lock();
                let item = inner.items.pop_front();
                match &item {
                    Some(Item::Events(_, events)) => {
                        inner.events -= events.list.len();
                        inner.bytes -= events.bytes;
                    }
                    Some(Item::Response(_) | Item::Progress(_)) => inner.responses -= 1,
                    None => {}
                }
                item
            };
            match item {
                Some(Item::Events(id, events)) => self.emit(id, &events),
                Some(Item::Response(response)) => return Some(Outgoing::Response(response)),
                Some(Item::Progress(revision)) => {
                    return Some(Outgoing::Response(pb::WatchResponse {
                        header: self.header(revision),
                        watch_id: NO_WATCHER,
                        ..Default::default()
                    }));
                }
                None if self.catch_up() || self.answer_progress() => {}
                None => return None,
            }
        }
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        let metrics = &self.shared.metrics;
        let interests: BTreeSet<&Interest> =
            self.watchers.values().map(|watcher| &watcher.interest).collect();
        if !interests.is_empty() {
            let mut state = self.shared.state.write();
            state.hub.leave_all(interests, &self.outlet());
        }
        let watchers = i64::try_from(self.watchers.len()).unwrap_or(i64::MAX);
        metrics.watchers.dec_by(watchers);
        metrics.watch_streams.dec();
        self.queue.ended.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use keelson_proto::etcd::mvccpb::KeyValue;
    use keelson_store_disk::memory_engine::MemoryEngine;
    use keelson_store_disk::{Batch, Engine};
    use keelson_store_mvcc::Revision;
    use keelson_store_mvcc::backend::Backend;
    use keelson_store_mvcc::command::{Command, Op};
    use keelson_store_mvcc::rows::block_key;
    use prometheus_client::metrics::gauge::Gauge;

    use super::*;
    use crate::limits::{WATCH_QUEUE_BYTES_MAX, WATCH_QUEUE_EVENTS_MAX};

    fn queue() -> Queue {
        Queue {
            inner: Mutex::default(),
            waker: AtomicWaker::new(),
            ended: Notify::new(),
            held: Default::default(),
            bounds: Bounds {
                queue_events: WATCH_QUEUE_EVENTS_MAX,
                queue_bytes: WATCH_QUEUE_BYTES_MAX,
                response_bytes: 0,
            },
        }
    }

    fn events(revision: i64, count: usize, bytes: usize) -> Arc<Events> {
        let event = Event {
            kv: Some(KeyValue {
                key: "k".into(),
                value: vec![0; bytes].into(),
                mod_revision: revision,
                ..Default::default()
            }),
            ..Default::default()
        };
        Arc::new(Events::new(revision, vec![event; count]))
    }

    /// Fills a queue with batches of one size; at how many it was full.
    fn fill(queue: &Queue, count: usize, bytes: usize) -> usize {
        let full = (0..=WATCH_QUEUE_EVENTS_MAX).find(|at| {
            let revision = i64::try_from(*at).unwrap() + 2;
            !queue.push(7, &events(revision, count, bytes))
        });
        full.expect("a queue has a bound")
    }

    #[test]
    fn a_queue_is_full_by_events_or_by_bytes_and_its_watcher_lags_from_there() {
        const VALUE: usize = 1 << 20;
        for (count, bytes, most) in [
            (1, 1, WATCH_QUEUE_EVENTS_MAX),
            (64, 1, WATCH_QUEUE_EVENTS_MAX / 64),
            // A batch is a little longer than its values.
            (1, VALUE, WATCH_QUEUE_BYTES_MAX / VALUE - 1),
        ] {
            let (queue, behind) = (queue(), Gauge::default());
            queue.inner.lock().lagging = Lagging::new(behind.clone());
            assert_eq!(
                fill(&queue, count, bytes),
                most,
                "{count} events of {bytes} bytes"
            );
            let inner = queue.inner.lock();
            assert!(inner.events <= WATCH_QUEUE_EVENTS_MAX && inner.bytes <= WATCH_QUEUE_BYTES_MAX);
            let from = i64::try_from(most).unwrap() + 2;
            assert_eq!(inner.lagging.first(), Some((7, from)), "nothing is lost");
            assert_eq!((queue.held.get(), behind.get()), (1, 1));
            drop(inner);
            drop(queue);
            assert_eq!(behind.get(), 0);
        }
    }

    #[test]
    fn sends_an_oversized_batch_alone() {
        let queue = queue();
        assert!(queue.push(7, &events(2, 1, WATCH_QUEUE_BYTES_MAX + 1)));
        assert!(!queue.push(7, &events(3, 1, 1)));
    }

    /// The watchers of a stream, on a state of their own.
    fn watches(state: Mvcc) -> Watches {
        let shared = Shared::new(state, 1, 1, &Default::default());
        Watches::new(Arc::new(shared), queue().bounds)
    }

    fn put(state: &mut Mvcc, key: &'static str) {
        let put = pb::PutRequest {
            key: key.into(),
            ..Default::default()
        };
        let command = Command {
            op: Some(Op::Put(put)),
            ..Default::default()
        };
        state.apply(state.applied().0 + 1, 1, command).unwrap().unwrap();
    }

    fn watch(watches: &mut Watches, key: &'static str, start_revision: i64) {
        let request = pb::WatchCreateRequest {
            key: key.into(),
            start_revision,
            progress_notify: true,
            ..Default::default()
        };
        watches.create(request, Ok(Caller::default()));
        assert!(matches!(watches.next_answer(), Some(Ok(Outgoing::Response(answer))) if answer.created));
    }

    /// Watcher, revision and number of events of all answers there are.
    fn answers(watches: &mut Watches) -> Vec<(i64, i64, usize)> {
        let answers = std::iter::from_fn(|| watches.next_answer());
        let responses = answers.map(|answer| match answer.unwrap() {
            Outgoing::Response(head) => (head, 0),
            Outgoing::Events { head, events } => (head, events.list.len()),
        });
        responses
            .map(|(head, events)| (head.watch_id, head.header.unwrap().revision, events))
            .collect()
    }

    #[test]
    fn reports_progress_once_every_watch_has_started() {
        let mut watches = watches(Mvcc::open(Arc::new(MemoryEngine::default())).unwrap());
        let shared = watches.shared.clone();
        watches.request_progress();
        assert_eq!(answers(&mut watches), [], "nobody watches");
        watch(&mut watches, "now", 0);
        assert_eq!(answers(&mut watches), [], "that was asked before");
        watch(&mut watches, "later", 3);
        watches.request_progress();
        watches.periodic_progress();
        assert_eq!(answers(&mut watches), [(0, 1, 0)]);
        put(&mut shared.state.write(), "now");
        assert_eq!(answers(&mut watches), [(0, 2, 1)]);
        put(&mut shared.state.write(), "later");
        assert_eq!(answers(&mut watches), [(1, 3, 1), (NO_WATCHER, 3, 0)]);
        watch(&mut watches, "never", 9);
        watches.cancel(2);
        watches.request_progress();
        assert_eq!(answers(&mut watches), [(2, 3, 0), (NO_WATCHER, 3, 0)]);
    }

    #[test]
    fn rejected_watch_has_etcds_reason() {
        let mut watches = watches(Mvcc::open(Arc::new(MemoryEngine::default())).unwrap());
        for (start_revision, reason) in [
            (-1, "etcdserver: mvcc: required revision has been compacted"),
            (
                1,
                "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
            ),
        ] {
            let request = pb::WatchCreateRequest {
                start_revision,
                ..Default::default()
            };
            watches.create(request, Err(status(ApiError::InvalidAuthToken)));
            let Some(Ok(Outgoing::Response(answer))) = watches.next_answer() else {
                panic!("the stream has ended");
            };
            assert!(answer.created && answer.canceled && answer.watch_id == NO_WATCHER);
            assert_eq!(answer.cancel_reason, reason);
        }
    }

    #[test]
    fn a_stream_whose_history_is_damaged_ends() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
        let mut state = Mvcc::open(engine.clone()).unwrap();
        put(&mut state, "a");
        state
            .flush_all(&mut Backend::new(engine.clone()).unwrap())
            .unwrap();
        let mut watches = watches(Mvcc::open(engine.clone()).unwrap());
        let mut batch = Batch::default();
        batch.delete(block_key(Revision::new(2, 0)));
        engine.apply(batch).unwrap();
        watch(&mut watches, "a", 2);
        assert!(watches.next_answer().is_none());
        assert!(matches!(watches.next_answer(), Some(Err(_))));
    }
}
