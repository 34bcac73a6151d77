//! Fills the caches with one list and one watch of the store.
//!
//! The list is taken some revisions in the past and the watch replays the rest, so clients can resume their watches on a
//! server that has just started. A broken watch resumes; only compaction forces a relist. Large caches are left out of the
//! first list and loaded once the feed is ready.

mod decode;
mod deferred;
mod history;
mod load;
mod upkeep;

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use keelson_base::Shutdown;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::mvccpb::event::EventType;
use parking_lot::RwLock;
use pb::watch_request::RequestUnion;
use tokio::sync::{Notify, mpsc, watch};

use super::progress::Progress;
use super::resource::{Change, ResourceCache};
use crate::limits::{HISTORY_REVISIONS, LONG_LOAD_OBJECTS};
use crate::long_work::{Pace, aside_if};
use crate::storage::keys::range_end;
use crate::storage::{Etcd, StoreError, compact};
pub use decode::{Decode, read_entry};

/// Where the changes of a resource go.
#[derive(Clone)]
pub struct Route {
    pub cache: Arc<ResourceCache>,
    pub decode: Arc<dyn Decode>,
}

/// By storage prefix without slashes around it: `pods`, `services/specs`. What is served in several versions that are
/// cached apart has several.
pub type Routes = HashMap<String, Vec<Route>>;

/// Reads and watches everything below one prefix.
pub struct Feed {
    store: Etcd,
    root: String,
    /// Swapped as a whole when a definition comes, changes or goes.
    routes: RwLock<Arc<Routes>>,
    progress: Progress,
    ready: watch::Sender<bool>,
    loaded: watch::Sender<bool>,
    connected: AtomicBool,
    /// Caches that are loading skip the changes up to this revision.
    skipped_until: AtomicI64,
    /// Wakes the upkeep when a cache has an unreadable object.
    unreadable: Notify,
}

impl Feed {
    pub fn new(store: Etcd, root: &str, routes: Routes, progress: Progress) -> Self {
        Self {
            store,
            root: root.to_owned(),
            routes: RwLock::new(Arc::new(routes)),
            progress,
            ready: watch::Sender::new(false),
            loaded: watch::Sender::new(false),
            connected: AtomicBool::new(false),
            skipped_until: AtomicI64::new(0),
            unreadable: Notify::new(),
        }
    }

    pub fn store(&self) -> &Etcd {
        &self.store
    }

    /// Whether the deferred caches are loaded too.
    pub(crate) fn is_loaded(&self) -> bool {
        *self.loaded.borrow()
    }

    pub(crate) async fn wait_loaded(&self) {
        // The sender lives as long as `self`.
        let _ = self.loaded.subscribe().wait_for(|loaded| *loaded).await;
    }

    /// Whether everything but the deferred caches was read once.
    pub fn is_ready(&self) -> bool {
        *self.ready.borrow()
    }

    /// Returns once the feed is ready, or after `timeout`; whether it is.
    pub async fn wait_ready(&self, timeout: Duration) -> bool {
        if self.is_ready() {
            return true;
        }
        let mut ready = self.ready.subscribe();
        matches!(
            tokio::time::timeout(timeout, ready.wait_for(|ready| *ready)).await,
            Ok(Ok(_))
        )
    }

    /// Whether the store's watch stream is open.
    pub fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    /// Runs until shutdown.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let mut pause = Duration::from_millis(50);
        loop {
            let cycle = async {
                let (from, now) = self.read_all().await?;
                self.progress.begin_epoch(now);
                tokio::select! {
                    outcome = self.follow(from) => outcome,
                    never = self.become_ready(from, now) => match never {},
                }
            };
            let outcome: Result<(), StoreError> = tokio::select! {
                () = shutdown.wait() => return,
                outcome = cycle => outcome,
            };
            if let Err(error) = outcome {
                tracing::warn!(%error, "watch cache sync failed; relisting from the store");
            }
            tokio::select! {
                () = shutdown.wait() => return,
                () = tokio::time::sleep(pause) => {}
            }
            pause = (pause * 2).min(Duration::from_secs(2));
        }
    }

    /// Reports readiness once the caches reach `now`, then loads the deferred ones and runs the upkeep.
    async fn become_ready(&self, from: i64, now: i64) -> Infallible {
        self.progress.wait_caught_up(now).await;
        self.ready.send_replace(true);
        tokio::join!(self.load_deferred(from), self.upkeep()).1
    }

    /// Sends changes of a resource to further caches, which hold them back until they are filled, and fills those.
    ///
    /// # Errors
    /// A store request failed. The routes remain until they are removed.
    pub async fn add(&self, prefix: &str, added: Vec<Route>) -> Result<(), StoreError> {
        self.change_routes(prefix, |routes| routes.extend(added.iter().cloned()));
        let start = format!("{}{prefix}/", self.root);
        let routes = Arc::new(Routes::from([(prefix.to_owned(), added.clone())]));
        loop {
            let (mut found, revision) = self.read(&start, 0, &routes).await?;
            let mut filled = added.iter().zip(found.take(prefix, added.len()));
            if filled.all(|(route, entries)| {
                aside_if(entries.len() > LONG_LOAD_OBJECTS, || {
                    route.cache.fill(entries, revision)
                })
            }) {
                return Ok(());
            }
        }
    }

    /// Sends nothing more to these caches.
    pub fn remove(&self, prefix: &str, caches: &[Arc<ResourceCache>]) {
        let is_removed = |route: &Route| caches.iter().any(|cache| Arc::ptr_eq(cache, &route.cache));
        self.change_routes(prefix, |routes| routes.retain(|route| !is_removed(route)));
    }

    fn change_routes(&self, prefix: &str, change: impl FnOnce(&mut Vec<Route>)) {
        let mut routes = self.routes.write();
        let mut new = Routes::clone(&routes);
        let own = new.entry(prefix.to_owned()).or_default();
        change(own);
        if own.is_empty() {
            new.remove(prefix);
        }
        *routes = Arc::new(new);
    }

    fn routes(&self) -> Arc<Routes> {
        self.routes.read().clone()
    }

    /// Reads everything as it was at the start of the history. Returns that revision, and the store's now.
    async fn read_all(&self) -> Result<(i64, i64), StoreError> {
        let (compacted, now) = compact::last(&self.store).await?;
        let from = history::start(compacted, now, self.count_nodes().await?);
        self.skipped_until
            .store(now - HISTORY_REVISIONS, Ordering::Relaxed);
        match self.read_at(from).await {
            // The store was compacted without an update of `compact_rev_key`.
            Err(StoreError::Compacted) => {
                self.read_at(now).await?;
                Ok((now, now))
            }
            outcome => outcome.map(|()| (from, now)),
        }
    }

    async fn read_at(&self, revision: i64) -> Result<(), StoreError> {
        let routes = self.routes();
        let mut found = self.read_undeferred(revision, &routes).await?;
        for (prefix, targets) in routes.iter() {
            for (route, entries) in targets.iter().zip(found.take(prefix, targets.len())) {
                match route.cache.is_loading() {
                    true => route.cache.discard_held(),
                    false => aside_if(entries.len() > LONG_LOAD_OBJECTS, || {
                        route.cache.replace(entries, revision)
                    }),
                }
            }
        }
        self.progress.restart(revision);
        Ok(())
    }

    /// Follows the store from after `revision`, over as many streams as it takes, until history is lost.
    async fn follow(&self, mut revision: i64) -> Result<(), StoreError> {
        let mut failures = 0_u32;
        loop {
            let before = revision;
            match self.stream(&mut revision).await {
                Err(StoreError::Compacted) => return Err(StoreError::Compacted),
                Ok(()) => tracing::debug!("the store ended the watch stream"),
                Err(error) => tracing::debug!(%error, "the store watch failed"),
            }
            self.progress.set_stream(None);
            self.connected.store(false, Ordering::Relaxed);
            failures = if revision > before { 0 } else { failures + 1 };
            if failures > 0 {
                if failures.is_multiple_of(50) {
                    tracing::warn!(failures, "cannot watch the store; retrying");
                }
                tokio::time::sleep(Duration::from_millis(20 << failures.min(6))).await;
            }
        }
    }

    async fn stream(&self, revision: &mut i64) -> Result<(), StoreError> {
        let (requests, receiver) = mpsc::channel(8);
        let create = pb::WatchCreateRequest {
            key: Bytes::copy_from_slice(self.root.as_bytes()),
            range_end: range_end(self.root.as_bytes()).into(),
            start_revision: *revision + 1,
            progress_notify: true,
            ..Default::default()
        };
        let create = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        // The queue is empty and its receiver at hand.
        let _ = requests.try_send(create);
        let (endpoint, mut stream) = self.store.watch(receiver).await?;
        self.store.probe().await;
        self.progress.set_stream(Some(requests));
        self.connected.store(true, Ordering::Relaxed);
        loop {
            let response = match self.store.next_response(endpoint, &mut stream).await {
                Ok(Some(response)) => response,
                Ok(None) => return Ok(()),
                Err(status) => {
                    self.store.failed(endpoint);
                    return Err(status.into());
                }
            };
            if response.compact_revision > 0 {
                return Err(StoreError::Compacted);
            }
            if response.canceled {
                tracing::debug!(reason = response.cancel_reason, "the store canceled the watch");
                self.store.failed(endpoint);
                return Ok(());
            }
            let at = response.header.as_ref().map_or(0, |header| header.revision);
            if response.created {
                continue;
            }
            if response.events.is_empty() {
                // A progress notification: everything up to its revision has been sent.
                *revision = at.max(*revision);
            } else {
                *revision = self.apply(response.events).await.max(*revision);
            }
            self.progress.advance(*revision);
        }
    }

    /// Hands events to their caches, in order, and returns the last one's revision.
    async fn apply(&self, events: Vec<keelson_proto::etcd::mvccpb::Event>) -> i64 {
        let routes = self.routes();
        let (mut last, mut pace) = (0, Pace::default());
        // Consecutive changes of one resource are applied as a batch.
        let mut target: &[Route] = &[];
        let mut pending: Vec<Vec<Change>> = Vec::new();
        for event in events {
            let deleted = event.r#type() == EventType::Delete;
            let Some(kv) = event.kv else { continue };
            last = last.max(kv.mod_revision);
            let text = String::from_utf8_lossy(&kv.key);
            let Some((_, found, local)) = route(&self.root, &routes, &text) else {
                continue;
            };
            if !std::ptr::eq(found, target) {
                flush(target, &mut pending);
                target = found;
            }
            pending.resize_with(target.len(), Vec::new);
            let is_old = kv.mod_revision <= self.skipped_until.load(Ordering::Relaxed);
            for (route, changes) in target.iter().zip(&mut pending) {
                if is_old && route.cache.skip_while_loading(kv.mod_revision) {
                    continue;
                }
                let entry = match deleted {
                    true => None,
                    false => Some(read_entry(&self.store, &*route.decode, local, &kv).await),
                };
                if entry.as_ref().is_some_and(|entry| entry.unreadable().is_some()) {
                    self.unreadable.notify_one();
                }
                changes.push(Change {
                    key: local.to_owned(),
                    revision: kv.mod_revision,
                    entry,
                });
            }
            pace.step().await;
        }
        flush(target, &mut pending);
        last
    }
}

/// The prefix of a key's resource, where its changes go, and the rest of the key.
fn route<'r, 'k>(root: &str, routes: &'r Routes, key: &'k str) -> Option<(&'r str, &'r [Route], &'k str)> {
    let local = key.strip_prefix(root)?;
    let mut slashes = local.match_indices('/').map(|(at, _)| at);
    let first = slashes.next()?;
    let found = |end: usize| {
        let (prefix, found) = routes.get_key_value(&local[..end])?;
        Some((prefix.as_str(), found.as_slice(), &local[end + 1..]))
    };
    slashes.next().and_then(found).or_else(|| found(first))
}

fn flush(target: &[Route], pending: &mut Vec<Vec<Change>>) {
    for (route, changes) in target.iter().zip(pending.drain(..)) {
        route.cache.apply(changes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::entry::Entry;

    struct Unreadable;

    impl Decode for Unreadable {
        fn entry(&self, _: &str, _: &[u8], _: i64) -> Option<Entry> {
            None
        }
    }

    #[tokio::test]
    async fn unreadable_value_becomes_a_placeholder() {
        let entry = read_entry(&Etcd::nowhere(), &Unreadable, "a/b", &Default::default()).await;
        assert_eq!(entry.check().unwrap_err().code, 500);
    }

    #[tokio::test]
    async fn requests_wait_for_full_caches_but_not_for_ever() {
        let store = Etcd::nowhere();
        let progress = Progress::start(store.clone(), "/progress");
        let feed = Arc::new(Feed::new(store, "/registry/", HashMap::new(), progress));
        assert!(!feed.wait_ready(Duration::from_millis(1)).await);
        let waiting = tokio::spawn({
            let feed = feed.clone();
            async move { feed.wait_ready(Duration::from_secs(60)).await }
        });
        feed.ready.send_replace(true);
        assert!(waiting.await.unwrap());
        assert!(feed.wait_ready(Duration::ZERO).await);
    }
}
