//! WATCH: the cache's changes, selected and framed, as long as the client listens.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::{HeaderValue, StatusCode, header};
use jiff::Timestamp;
use keelson_base::headers::WATCH_EPOCH;
use keelson_machinery::Status;
use rand::Rng;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::time::{Instant, Sleep};

use super::delivery::{self, Batches};
use super::list_options::ListOptions;
use super::{Target, pod_summary, relevance};
use crate::cache::entry::{Event, EventType};
use crate::cache::{Entry, Selection, Subscription};
use crate::handlers::Api;
use crate::handlers::encoding::shared::{self, Frames};
use crate::handlers::encoding::watch::{Framer, content_type, unframe};
use crate::handlers::streams;
use crate::limits::{FRAME_BYTES, FRAME_COPIED_BYTES, LONG_SCAN_OBJECTS};
use crate::long_work::{Pace, aside_for_bytes, aside_if};
use crate::metrics::WatchEvents;
use crate::registry::{Backend, Hub, Served};
use crate::request::context::Context;
use crate::wire::body::{self, Body, Response};
use crate::wire::negotiate::{Encoding, Shape};
use crate::wire::{Rope, gzip, idle};

/// Between bookmarks, as upstream.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// Stands for no timeout, and keeps a huge `timeoutSeconds` from overflowing the clock.
const LIFE_S_MAX: u64 = 10 * 365 * 24 * 3_600;
/// The last bookmark comes this long before the end.
const LAST_BOOKMARK: Duration = Duration::from_secs(2);

pub async fn serve(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let mut options = ListOptions::parse(&context.query, target, true)?;
    if !context.info.name.is_empty() {
        // The path may name one object, and then only that was authorized.
        options.selection.name = Some(context.info.name.clone());
    }
    if options.timeout_s.unwrap_or(0) == 0 {
        let least = u64::from(api.lifecycle.min_request_timeout);
        options.timeout_s = Some(rand::rng().random_range(least..=2 * least));
    }
    target.served.hub.cache.require_loaded()?;
    let from = start(&target.served.hub, &options).await?;
    let hub = &target.served.hub;
    let converting = hub
        .converted
        .is_some()
        .then(|| Converting::new(api, &options.selection));
    let selection = converting.as_ref().map_or(&options.selection, |own| &own.place);
    let epoch = hub.progress().epoch();
    let seen_in = context.parts.headers.get(WATCH_EPOCH);
    let rule = relevance::requested(context, target);
    let subscription = match from.filter(|_| from == options.revision) {
        Some(asked) if epoch.has_lost(asked, seen_in) || hub.progress().is_in_future(asked).await? => Err(
            Status::expired(format!("resource version {asked} is not in the store's history")),
        ),
        _ => hub.cache.watch_relevant(from, selection, rule).map_err(|beyond| {
            let asked = from.unwrap_or(0);
            Status::expired(format!("too old resource version: {asked} ({})", beyond.floor))
        }),
    };
    let mut framer = Framer::new(target.form, target.view);
    framer.drops_managed_fields = target.form.drops_managed_fields(&context.parts.headers, true);
    framer.is_beta = target.form.is_beta(&context.parts.headers, true);
    let is_shared = subscription.is_ok() && delivery::is_shared(context, target);
    let stream = match subscription {
        Ok(mut subscription) => {
            let check = || subscription.initial.iter().try_for_each(|entry| entry.check());
            aside_if(subscription.initial.len() > LONG_SCAN_OBJECTS, check)?;
            if let Some(converting) = &converting {
                converting
                    .begin(hub, &mut subscription, &options.selection)
                    .await?;
            }
            let events = api.metrics.watches.of(&target.served.info);
            let frames = Frames::new(framer, is_shared);
            let mut watch = Watch::new(target.served.clone(), subscription, frames, events, &options);
            watch.batches = is_shared.then(Batches::new);
            watch.converting = converting;
            watch.summarizes = pod_summary::applies(context, target);
            let (authorizers, user) = (api.authorizers.clone(), context.user.name.clone());
            let is_allowed = move |_: &Rope| std::future::ready(!authorizers.is_revoked(&user));
            watch.stream().take_while(is_allowed).left_stream()
        }
        // As upstream: the stream opens, and says that it cannot go on.
        Err(status) => futures::stream::iter([framer.error(&status).into()]).right_stream(),
    };
    if keelson_streams::is_websocket(&context.parts.headers) {
        let encoding = target.form.encoding;
        let events = stream.flat_map(move |frames| futures::stream::iter(unframe(frames.join(), encoding)));
        let response = keelson_streams::serve_watch(
            streams::request(api, context),
            events,
            encoding != Encoding::Protobuf,
        )?;
        return Ok(response.map(Body::wrap));
    }
    let mut response = respond(target, &options, is_shared, stream);
    response.headers_mut().insert(WATCH_EPOCH, epoch.header());
    Ok(response)
}

/// Without shared delivery, only a WatchList is compressed: other watches send too little at a time.
fn respond(
    target: &Target,
    options: &ListOptions,
    is_shared: bool,
    frames: impl Stream<Item = Rope> + Send + 'static,
) -> Response {
    if is_shared {
        return shared::respond(Body::stream(frames));
    }
    let content_type = content_type(target.form);
    if !target.form.gzip || options.send_initial_events != Some(true) {
        return body::response(StatusCode::OK, content_type, Body::stream(frames));
    }
    let mut response = body::response(StatusCode::OK, content_type, Body::stream(gzip::stream(frames)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    response
}

/// The revision to watch from; `None`: from the state now.
async fn start(hub: &Hub, options: &ListOptions) -> Result<Option<i64>, Status> {
    match (options.send_initial_events, options.revision) {
        (Some(true), None) | (None | Some(false), None) => {
            hub.progress().wait_current().await?;
        }
        (_, Some(0)) => {}
        (Some(true), Some(revision)) => hub.progress().wait_for(revision).await?,
        (_, Some(revision)) => return Ok(Some(revision)),
    }
    match options.send_initial_events {
        // "From now on": everything up to the present is known to the client, or of no interest.
        Some(false) => Ok(Some(hub.progress().revision())),
        _ => Ok(None),
    }
}

/// The state of a watch whose objects a webhook converts.
struct Converting {
    backend: Arc<Backend>,
    /// The part of the selection that applies before conversion.
    place: Selection,
    /// Whether there is more.
    selects: bool,
}

impl Converting {
    fn new(api: &Api, selection: &Selection) -> Self {
        let place = selection.place();
        Self {
            backend: api.backend.clone(),
            selects: place.is_some(),
            place: place.unwrap_or_else(|| selection.clone()),
        }
    }

    /// Converts the initial objects and the backlog in batches.
    async fn begin(
        &self,
        hub: &Hub,
        subscription: &mut Subscription,
        selection: &Selection,
    ) -> Result<(), Status> {
        let mut initial = hub.all_shown(&self.backend, &subscription.initial).await?;
        initial.retain(|entry| selection.matches(entry));
        subscription.initial = Arc::new(initial);
        let backlog = subscription.backlog.iter();
        let backlog = backlog.filter(|event| self.place.event(event).is_some() && event.check().is_ok());
        let objects: Vec<Arc<Entry>> = backlog
            .flat_map(|event| event.new.iter().chain(&event.old))
            .cloned()
            .collect();
        hub.all_shown(&self.backend, &objects).await.map(drop)
    }

    /// Converts an event to the requested version, unless this watch will not send it.
    async fn shown(&self, hub: &Hub, event: Arc<Event>) -> Result<Arc<Event>, Status> {
        match self.place.event(&event) {
            Some(_) => hub.change_shown(&self.backend, &event, self.selects).await,
            None => Ok(event),
        }
    }
}

/// One running watch.
struct Watch {
    served: Arc<Served>,
    selection: Selection,
    subscription: Subscription,
    /// Objects of the initial state that were sent.
    shown: usize,
    /// Divides the initial state and the backlog.
    pace: Pace,
    frames: Frames,
    /// Set for shared delivery.
    batches: Option<Batches>,
    /// Whether the last batch emptied the queue.
    has_caught_up: bool,
    events: WatchEvents,
    bookmarks: bool,
    /// Whether the end of the initial events is still to be said.
    initial_end: bool,
    /// The latest revision sent to the client.
    sent_revision: i64,
    next_bookmark: std::pin::Pin<Box<Sleep>>,
    end: Instant,
    is_table: bool,
    /// `None`: objects are cached in the version asked for.
    converting: Option<Converting>,
    /// Whether pods are sent as summaries.
    summarizes: bool,
    /// No further event may be sent, for example after an ERROR event.
    has_ended: bool,
}

impl Watch {
    fn new(
        served: Arc<Served>,
        mut subscription: Subscription,
        frames: Frames,
        events: WatchEvents,
        options: &ListOptions,
    ) -> Self {
        let life = options
            .timeout_s
            .filter(|seconds| *seconds > 0)
            .map_or(LIFE_S_MAX, |seconds| seconds.min(LIFE_S_MAX));
        let end = Instant::now() + Duration::from_secs(life);
        // Popped from the back.
        subscription.backlog.reverse();
        Self {
            served,
            selection: options.selection.clone(),
            sent_revision: subscription.revision,
            subscription,
            shown: 0,
            pace: Pace::default(),
            is_table: frames.framer.shape() == Shape::Table,
            frames,
            batches: None,
            has_caught_up: false,
            events,
            bookmarks: options.bookmarks,
            initial_end: options.bookmarks && options.send_initial_events == Some(true),
            next_bookmark: Box::pin(tokio::time::sleep_until(next_bookmark(end))),
            end,
            converting: None,
            summarizes: false,
            has_ended: false,
        }
    }

    fn stream(self) -> impl Stream<Item = Rope> + Send + use<> {
        futures::stream::unfold(self, |mut watch| async move {
            let frame = watch.next().await.or_else(|| {
                watch.has_ended = true;
                watch.frames.finish()
            })?;
            Some((frame, watch))
        })
    }

    /// The next bytes to send: at least one frame, more where more are at hand.
    async fn next(&mut self) -> Option<Rope> {
        if self.has_ended {
            return None;
        }
        if self.is_table {
            self.frames.framer.set_now(Timestamp::now());
        }
        if let Some(ready) = self.ready().await {
            return Some(ready);
        }
        idle::announce();
        // Events wait after most pauses, and would keep the timer from ever being polled.
        let mut is_timer_due = self.pause().await;
        while !self.has_ended {
            tokio::select! {
                biased;
                event = self.subscription.events.recv(), if !std::mem::take(&mut is_timer_due) => {
                    let event = event?;
                    if let Some(frame) = self.frame(event).await {
                        return Some(self.with_more(frame).await);
                    }
                }
                () = self.next_bookmark.as_mut() => {
                    if Instant::now() >= self.end {
                        return None;
                    }
                    self.next_bookmark.as_mut().reset(next_bookmark(self.end));
                    if self.bookmarks
                        && let Some(frame) = self.bookmark().await
                    {
                        return Some(frame);
                    }
                }
            }
        }
        None
    }

    /// Waits between two batches of shared delivery, at most until the next bookmark. Returns whether that is due.
    async fn pause(&mut self) -> bool {
        let has_caught_up = std::mem::take(&mut self.has_caught_up);
        let Some(batches) = self.batches.as_ref().filter(|_| has_caught_up) else {
            return false;
        };
        // Boxed, or every watch would keep room for a second timer.
        let paused = Box::pin(tokio::time::timeout(batches.pause(), self.next_bookmark.as_mut()));
        paused.await.is_ok()
    }

    /// The next batch of initial objects and backlog.
    async fn ready(&mut self) -> Option<Rope> {
        let mut gathered = Rope::default();
        while has_room(&gathered)
            && let Some(entry) = self.subscription.initial.get(self.shown)
        {
            let before = gathered.len();
            let summary = self.summarizes.then(|| pod_summary::of(entry));
            let entry = summary.as_ref().unwrap_or(entry);
            let write = || self.frames.initial(&self.served, entry, &mut gathered);
            if let Err(status) = aside_for_bytes(entry.text.len(), write) {
                gathered.share(self.fail(&status));
                return Some(gathered);
            }
            self.events.sent(gathered.len() - before);
            self.shown += 1;
            self.pace.step().await;
        }
        if self.shown == self.subscription.initial.len() && has_room(&gathered) {
            // The last reader of a state lets it go.
            self.subscription.initial = Arc::default();
            self.shown = 0;
            if std::mem::take(&mut self.initial_end)
                && let Some(frame) = self.bookmark_at(self.subscription.revision, true)
            {
                gathered.share(frame);
            }
            while has_room(&gathered)
                && !self.has_ended
                && let Some(event) = self.subscription.backlog.pop()
            {
                if let Some(frame) = self.frame(event).await {
                    gathered.share(frame);
                }
                self.pace.step().await;
            }
        }
        (!gathered.is_empty()).then_some(gathered)
    }

    async fn frame(&mut self, mut event: Arc<Event>) -> Option<Bytes> {
        if event.revision <= self.subscription.revision {
            return None;
        }
        if let Err(error) = event.check()
            && self.selection.event(&event).is_some()
        {
            return Some(self.fail_at_event(error));
        }
        if let Some(converting) = &self.converting {
            event = match converting.shown(&self.served.hub, event).await {
                Ok(shown) => shown,
                Err(status) => return Some(self.fail(&status)),
            };
        }
        self.sent_revision = self.sent_revision.max(event.revision);
        if self.subscription.is_progress(&event) {
            return self.bookmark_at(self.sent_revision, false);
        }
        let kind = self.selection.event(&event)?;
        if self.batches.is_some() && kind == EventType::Modified && self.subscription.has_later(&event) {
            return None;
        }
        if self.summarizes {
            event = event.summary(pod_summary::of);
        }
        let frame = self.frames.event(&self.served, &event, kind);
        let frame = frame.unwrap_or_else(|status| Some(self.fail_at_event(status)))?;
        self.events.sent(frame.len());
        Some(frame)
    }

    /// `None` if the client takes no bookmarks.
    fn bookmark_at(&mut self, revision: i64, initial_end: bool) -> Option<Bytes> {
        if !self.bookmarks {
            return None;
        }
        let frame = self.frames.bookmark(&self.served, revision, initial_end)?;
        self.events.sent(frame.len());
        Some(frame)
    }

    /// The ERROR event with which the watch ends.
    fn fail(&mut self, status: &Status) -> Bytes {
        self.has_ended = true;
        self.frames.error(status)
    }

    /// 410 makes every client list again. After any other error some would resume into the same event for ever.
    fn fail_at_event(&mut self, error: Status) -> Bytes {
        self.fail(&Status::expired(error.message))
    }

    /// Appends the events that are already queued.
    async fn with_more(&mut self, first: Bytes) -> Rope {
        let mut gathered = Rope::from(first);
        while has_room(&gathered)
            && !self.has_ended
            && let Ok(event) = self.subscription.events.try_recv()
        {
            if let Some(frame) = self.frame(event).await {
                gathered.share(frame);
            }
        }
        self.has_caught_up = has_room(&gathered);
        gathered
    }

    /// What is queued, and then how far the stream has come: everything up to the revision read first is in the queue or was
    /// sent. Of a queue that ran over that is not so, and the client must not go on from there.
    async fn bookmark(&mut self) -> Option<Rope> {
        let revision = self.subscription.cache_revision();
        let mut gathered = Rope::default();
        let end = loop {
            match self.subscription.events.try_recv() {
                Ok(event) => {
                    if let Some(frame) = self.frame(event).await {
                        gathered.share(frame);
                    }
                    if self.has_ended {
                        return Some(gathered);
                    }
                }
                Err(end) => break end,
            }
        };
        if end == TryRecvError::Empty {
            self.sent_revision = self.sent_revision.max(revision);
            if let Some(frame) = self.bookmark_at(self.sent_revision, false) {
                gathered.share(frame);
            }
        }
        (!gathered.is_empty()).then_some(gathered)
    }
}

/// Whether the frame is below its limits for total and for copied bytes.
fn has_room(gathered: &Rope) -> bool {
    gathered.len() < FRAME_BYTES && gathered.copied() < FRAME_COPIED_BYTES
}

/// The next minute, the last moments before the end, or the end.
fn next_bookmark(end: Instant) -> Instant {
    let now = Instant::now();
    let last = end.checked_sub(LAST_BOOKMARK).unwrap_or(now);
    match now < last {
        true => last.min(now + BOOKMARK_INTERVAL),
        false => end,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Progress;
    use crate::cache::feed::Decode;
    use crate::cache::resource::Change;
    use crate::handlers::encoding::{IncludeObject, View};
    use crate::limits::WATCHER_EVENTS_MAX;
    use crate::metrics::Watches;
    use crate::registry::Registry;
    use crate::storage::Etcd;
    use crate::wire::negotiate::Form;

    const MAP: &str = r#"{"kind":"ConfigMap","apiVersion":"v1","metadata":{"name":"a","namespace":"n"}}"#;

    fn watch(served: &Arc<Served>) -> Watch {
        let options = ListOptions {
            selection: Selection::all(None),
            revision: None,
            revision_match: None,
            limit: 0,
            next: None,
            timeout_s: None,
            bookmarks: true,
            send_initial_events: None,
        };
        let view = View {
            include: IncludeObject::None,
            now: Timestamp::UNIX_EPOCH,
        };
        let subscription = served.hub.cache.watch(None, &options.selection).unwrap();
        let events = Watches::new(&keelson_base::metrics::Registry::default()).of(&served.info);
        let frames = Frames::new(Framer::new(Form::PLAIN, view), false);
        Watch::new(served.clone(), subscription, frames, events, &options)
    }

    fn change(served: &Served, revision: i64) -> Change {
        Change {
            key: "n/a".to_owned(),
            revision,
            entry: served.hub.entry("n/a", MAP.as_bytes(), revision),
        }
    }

    fn text(rope: Option<Rope>) -> String {
        let bytes = rope.map(Rope::join).unwrap_or_default();
        String::from_utf8(bytes.to_vec()).unwrap()
    }

    #[tokio::test]
    async fn shared_watch_ends_on_time_although_events_always_wait() {
        let registry = Registry::new(&Progress::start(Etcd::nowhere(), "/progress"));
        let served = registry.find("", "v1", "configmaps").unwrap();
        let mut watch = watch(&served);
        watch.batches = Some(Batches::new());
        served.hub.cache.apply(vec![change(&served, 1)]);
        assert!(text(watch.next().await).contains("ADDED"));
        served.hub.cache.apply(vec![change(&served, 2)]);
        watch.end = Instant::now() - Duration::from_secs(1);
        watch.next_bookmark.as_mut().reset(watch.end);
        assert!(watch.next().await.is_none());
    }

    #[tokio::test]
    async fn no_bookmark_covers_changes_that_found_no_room() {
        let registry = Registry::new(&Progress::start(Etcd::nowhere(), "/progress"));
        let served = registry.find("", "v1", "configmaps").unwrap();
        let change = |revision| change(&served, revision);
        let mut watch = watch(&served);
        served.hub.cache.apply(vec![change(1)]);
        let frames = text(watch.bookmark().await);
        assert!(
            frames.contains("ADDED") && frames.contains("BOOKMARK"),
            "{frames}"
        );
        let more = i64::try_from(WATCHER_EVENTS_MAX).unwrap() + 1;
        served.hub.cache.apply((2..2 + more).map(change).collect());
        let frames = text(watch.bookmark().await);
        assert!(
            frames.contains("MODIFIED") && !frames.contains("BOOKMARK"),
            "{frames}"
        );
        assert!(
            watch.next().await.is_none(),
            "the client resumes from what it was told"
        );
    }
}
