//! Caches of the objects that tenants write, with a memory limit for each namespace.
//!
//! An informer holds every object, and lists 500 at a time. These caches forget the objects that do not fit, and decode one
//! at a time. When a namespace has made room, it is listed again beside the watch, which keeps running for the others.

mod contents;
mod kinds;
mod share;
mod unserved;
mod wire;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures::{StreamExt, TryStreamExt};
use keelson_client::{Key, WatchFailures};
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::limits::{LIST_PAGE_OBJECTS, PAUSE_FACTOR, REFILL_INTERVAL_MIN, REFILL_TIMEOUT};
use crate::routing::quota::{Exceeded, Held};
use crate::routing::settings::Settings;
use contents::Contents;
use kinds::Kind;
use unserved::Unserved;
use wire::Wire;

/// The namespaces in which something has changed.
#[derive(Default)]
pub struct Changes {
    namespaces: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl Changes {
    pub fn add(&self, namespaces: impl IntoIterator<Item = String>) {
        self.namespaces.lock().extend(namespaces);
        self.added.notify_one();
    }

    pub async fn take(&self) -> BTreeSet<String> {
        self.added.notified().await;
        std::mem::take(&mut self.namespaces.lock())
    }
}

pub struct Cache<K: Kind> {
    kind: K::DynamicType,
    /// For a custom resource: whether its CRD exists.
    definition: Option<watch::Receiver<bool>>,
    contents: RwLock<Contents<K>>,
    client: Client,
    field_selector: Option<&'static str>,
    observers: Mutex<Vec<Weak<Changes>>>,
    synced: watch::Sender<bool>,
    outdated: Notify,
    /// Cleared if the API server has the feature gate `WatchList` off.
    streams_lists: AtomicBool,
}

impl<K: Kind> Cache<K> {
    pub fn start(
        client: &Client,
        field_selector: Option<&'static str>,
        settings: &Arc<Settings>,
        changes: &Arc<Changes>,
    ) -> Arc<Self>
    where
        K: Kind<DynamicType = ()>,
    {
        Self::spawn(client, (), None, field_selector, settings, changes)
    }

    /// The cache is empty, and makes no requests, while `is_defined` is false.
    pub fn start_custom(
        client: &Client,
        kind: K::DynamicType,
        is_defined: watch::Receiver<bool>,
        settings: &Arc<Settings>,
        changes: &Arc<Changes>,
    ) -> Arc<Self> {
        Self::spawn(client, kind, Some(is_defined), None, settings, changes)
    }

    fn spawn(
        client: &Client,
        kind: K::DynamicType,
        definition: Option<watch::Receiver<bool>>,
        field_selector: Option<&'static str>,
        settings: &Arc<Settings>,
        changes: &Arc<Changes>,
    ) -> Arc<Self> {
        let cache = Arc::new(Self {
            kind,
            definition,
            contents: RwLock::new(Contents::new(settings.clone())),
            client: keelson_client::without_managed_fields(client.clone()),
            field_selector,
            observers: Mutex::new(vec![Arc::downgrade(changes)]),
            synced: watch::Sender::new(false),
            outdated: Notify::new(),
            streams_lists: AtomicBool::new(true),
        });
        tokio::spawn(cache.clone().follow_while_defined());
        tokio::spawn(cache.clone().keep_filled());
        cache
    }

    /// Adds an observer, for as long as it lives.
    pub fn report_to(&self, changes: &Arc<Changes>) {
        let mut observers = self.observers.lock();
        observers.retain(|observer| observer.strong_count() > 0);
        observers.push(Arc::downgrade(changes));
    }

    pub fn report(&self, namespaces: &[String]) {
        for observer in self.observers.lock().iter().filter_map(Weak::upgrade) {
            observer.add(namespaces.iter().cloned());
        }
    }

    pub fn is_defined(&self) -> bool {
        self.definition.as_ref().is_none_or(|exists| *exists.borrow())
    }

    pub fn has_synced(&self) -> bool {
        *self.synced.borrow()
    }

    pub async fn synced(&self) {
        _ = self.synced.subscribe().wait_for(|synced| *synced).await;
    }

    pub fn configure(&self, settings: &Arc<Settings>) {
        self.contents.write().configure(settings.clone());
        self.outdated.notify_one();
    }

    /// Fails if the object may be one that does not fit.
    pub fn get(&self, key: &Key) -> Result<Option<Arc<K>>, Exceeded> {
        let contents = self.contents.read();
        let Some(share) = contents.shares.get(&key.namespace) else {
            return Ok(None);
        };
        match (share.get(&key.name), share.exceeded()) {
            (None, Some(exceeded)) => Err(exceeded),
            (object, _) => Ok(object.cloned()),
        }
    }

    pub fn namespace(&self, namespace: &str) -> Held<K> {
        let contents = self.contents.read();
        let share = contents.shares.get(namespace);
        Held {
            objects: share
                .into_iter()
                .flat_map(|share| share.objects())
                .cloned()
                .collect(),
            overflow: share.and_then(|share| share.overflow()),
        }
    }

    pub fn namespaces(&self) -> Vec<String> {
        self.contents.read().shares.keys().cloned().collect()
    }

    pub fn has_namespace(&self, namespace: &str) -> bool {
        self.contents.read().shares.contains_key(namespace)
    }

    fn paged(&self) -> watcher::Config {
        watcher::Config {
            field_selector: self.field_selector.map(str::to_owned),
            ..watcher::Config::default().page_size(LIST_PAGE_OBJECTS)
        }
    }

    async fn follow_while_defined(self: Arc<Self>) {
        let Some(mut definition) = self.definition.clone() else {
            return self.follow().await;
        };
        loop {
            tokio::select! {
                biased;
                _ = definition.wait_for(|exists| !exists) => {}
                () = self.follow() => return,
            }
            self.apply(Event::Init);
            self.apply(Event::InitDone);
            if definition.wait_for(|exists| *exists).await.is_err() {
                return;
            }
        }
    }

    async fn follow(&self) {
        let mut failures = WatchFailures::new(K::kind(&self.kind));
        let (mut unserved, mut definition) = (Unserved::default(), self.definition.clone());
        for config in [self.paged().streaming_lists(), self.paged()] {
            let mut events =
                keelson_client::watch(Api::<Wire<K>>::all_with(self.client.clone(), &self.kind), config);
            while let Some(event) = events.next().await {
                match event {
                    Ok(Event::Init) => self.apply(Event::Init),
                    Ok(event) => {
                        failures.succeeded();
                        unserved = Unserved::default();
                        self.apply(event);
                    }
                    Err(error)
                        if matches!(code(&error), Some(400 | 422))
                            && self.streams_lists.swap(false, Ordering::Relaxed) =>
                    {
                        break;
                    }
                    Err(error) => match definition.as_mut().filter(|_| code(&error) == Some(404)) {
                        Some(definition) => self.wait_while_unserved(&mut unserved, definition).await,
                        None => failures.failed(&error).await,
                    },
                }
                // Decoding takes long, and the other kinds share this thread.
                tokio::task::yield_now().await;
            }
        }
    }

    /// An older CRD may lack our version, which must not keep the other kinds waiting.
    /// A change of the CRD ends the pause.
    async fn wait_while_unserved(&self, unserved: &mut Unserved, definition: &mut watch::Receiver<bool>) {
        self.synced.send_replace(true);
        let (pause, warns) = unserved.count();
        if warns {
            tracing::warn!(
                "ignoring {} until their CRD serves the version {}",
                K::plural(&self.kind),
                K::version(&self.kind)
            );
        }
        tokio::select! {
            Ok(()) = definition.changed() => *unserved = Unserved::default(),
            () = tokio::time::sleep(pause) => {}
        }
    }

    fn apply(&self, event: Event<Wire<K>>) {
        let event = match event {
            Event::Init => Event::Init,
            Event::InitApply(object) => Event::InitApply(object.0),
            Event::InitDone => Event::InitDone,
            Event::Apply(object) => Event::Apply(object.0),
            Event::Delete(object) => Event::Delete(object.0),
        };
        let is_listed = matches!(event, Event::InitDone);
        let changed = self.contents.write().apply(event);
        if is_listed {
            self.synced.send_replace(true);
        }
        let is_outdated = |name| {
            self.contents
                .read()
                .shares
                .get(name)
                .is_some_and(|share| share.is_outdated)
        };
        if changed.iter().any(is_outdated) {
            self.outdated.notify_one();
        }
        if !changed.is_empty() {
            self.report(&changed);
        }
    }

    /// Refills the outdated shares in turn, and rests several times as long as that takes.
    async fn keep_filled(self: Arc<Self>) {
        let mut namespace = String::new();
        loop {
            let next = self.contents.write().begin_refill(&namespace);
            let Some(next) = next else {
                self.outdated.notified().await;
                continue;
            };
            namespace = next;
            let began = Instant::now();
            let outcome = tokio::time::timeout(REFILL_TIMEOUT, self.refill(&namespace)).await;
            let is_complete = matches!(outcome, Ok(Ok(true)));
            if !is_complete {
                tracing::warn!(
                    namespace,
                    ?outcome,
                    "cannot list the namespace's {}; retrying",
                    K::plural(&self.kind)
                );
            }
            self.contents.write().end_refill(is_complete);
            self.report(std::slice::from_ref(&namespace));
            tokio::time::sleep(REFILL_INTERVAL_MIN.max(began.elapsed() * PAUSE_FACTOR)).await;
        }
    }

    /// Returns whether the list is complete. It must be at least as new as the watch.
    async fn refill(&self, namespace: &str) -> Result<bool, watcher::Error> {
        let api = Api::<Wire<K>>::namespaced_with(self.client.clone(), namespace, &self.kind);
        let config = match self.streams_lists.load(Ordering::Relaxed) {
            true => self.paged().streaming_lists(),
            false => self.paged(),
        };
        let mut events = keelson_client::watcher::watch_current(api, config);
        // The first event announces the list. Another such event means that the list was cut and begins again.
        events.try_next().await?;
        loop {
            match events.try_next().await? {
                Some(Event::InitApply(object)) => self.contents.write().refill(object.0),
                event => return Ok(matches!(event, Some(Event::InitDone))),
            }
            tokio::task::yield_now().await;
        }
    }
}

/// The status of the server's answer.
fn code(error: &watcher::Error) -> Option<u16> {
    match error {
        watcher::Error::InitialListFailed(kube::Error::Api(status))
        | watcher::Error::WatchStartFailed(kube::Error::Api(status))
        | watcher::Error::WatchFailed(kube::Error::Api(status))
        | watcher::Error::WatchError(status) => Some(status.code),
        _ => None,
    }
}
