//! One shared cache per kind and process, fed by one watch.
//!
//! Handlers run in the informer's task, in order, after the cache shows the change; they must be short (enqueue a
//! key). Those who want to work at their own pace take a [`Subscription`]. managedFields are neither requested nor
//! stored: nobody here reads them, and they are often a third of an object. Watches resume after a lost connection;
//! after "410 Gone" the list is compared with the cache, so that handlers see differences only.
//!
//! An object keeps its last version that could be decoded, and a handler that panics misses only that event.

use std::any::TypeId;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::StreamExt;
use kube::runtime::watcher;
use kube::{Api, Client, Resource};
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::managed_fields::without_managed_fields;
use crate::projection::{Projected, Projection};
use crate::set_aside::{self, Undecodable};
use crate::store::{Cached, Change, Event, IndexFn, Key, Store, index_values, typed};
use crate::subscription::{Shared as Queue, Subscription};
use crate::watch_failures::{WatchFailures, is_unavailable};
use crate::watcher::{AnyObject, Events, downcast, events, undecodable};
use crate::{decoding_thread, limits};

/// What an informer can hold: any k8s-openapi kind.
pub trait Object:
    Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static
{
}
impl<K> Object for K where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static
{
}

/// How far a cache is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The first list is in the cache.
    pub synced: bool,
    /// Highest resourceVersion of an object the cache shows or showed.
    pub resource_version: u64,
    /// Lists begun and finished; a list shows all writes acknowledged before it began.
    pub lists_started: u64,
    /// See `lists_started`.
    pub lists_done: u64,
}

type Handler = Box<dyn Fn(&Change) + Send + Sync>;
/// Turns a decoded object into the one that is cached.
type Prepare = Box<dyn Fn(Box<dyn AnyObject>) -> Cached + Send + Sync>;

/// The part of an informer that does not depend on its kind.
struct Inner {
    /// Guards contents; never held while handlers run. Taken after `handlers` where both are.
    store: RwLock<Store>,
    /// Guards the handlers, and makes applying a change and telling of it one step for those who join.
    handlers: Mutex<Vec<Handler>>,
    progress: watch::Sender<Progress>,
    prepare: Prepare,
    /// The objects whose latest version cannot be decoded: their UID, and the number of the list that was begun last.
    set_aside: Mutex<BTreeMap<Key, (String, u64)>>,
    unanswered: AtomicU64,
}

/// A cache of one kind; clones share it.
pub struct Informer<K> {
    inner: Arc<Inner>,
    kind: PhantomData<Arc<K>>,
}

impl<K> Informer<K> {
    fn of(inner: Arc<Inner>) -> Self {
        Self {
            inner,
            kind: PhantomData,
        }
    }
}

impl<K> Clone for Informer<K> {
    fn clone(&self) -> Self {
        Self::of(self.inner.clone())
    }
}

/// Starts an informer of its own, for a filtered list or a namespace; whole kinds come from [`Informers`].
pub fn informer<K: Object>(api: Api<K>, config: watcher::Config) -> Informer<K> {
    informer_trimmed(api, config, |_| {})
}

/// As [`informer`]; `trim` drops from each object what its users never read.
pub fn informer_trimmed<K: Object>(api: Api<K>, config: watcher::Config, trim: fn(&mut K)) -> Informer<K> {
    let events = events(api, paged(config), without_managed_fields);
    Informer::of(Inner::start(
        &K::kind(&()),
        events,
        prepare(|object| object, trim),
    ))
}

fn paged(config: watcher::Config) -> watcher::Config {
    match config.page_size {
        Some(_) => config,
        None => config.page_size(limits::LIST_PAGE_SIZE),
    }
}

/// For objects that are decoded as `W` and cached as `K`.
fn prepare<W: Object, K: Object>(convert: fn(W) -> K, trim: fn(&mut K)) -> Prepare {
    Box::new(move |decoded| {
        let mut object = convert(downcast(decoded));
        object.meta_mut().managed_fields = None;
        trim(&mut object);
        Arc::new(object)
    })
}

fn all_typed<K: Object>(objects: Vec<Cached>) -> Vec<Arc<K>> {
    let mut all = Vec::with_capacity(objects.len());
    for object in objects {
        all.push(typed(object));
    }
    all
}

impl<K: Object> Informer<K> {
    /// One object.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.get_key(&Key::new(namespace, name))
    }

    /// One object by key.
    pub fn get_key(&self, key: &Key) -> Option<Arc<K>> {
        self.inner.store.read().get(key).map(typed)
    }

    /// All objects, ordered by namespace and name.
    pub fn list(&self) -> Vec<Arc<K>> {
        all_typed(self.inner.store.read().list())
    }

    /// The objects of a namespace, ordered by name.
    pub fn list_namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        all_typed(self.inner.store.read().list_namespace(namespace))
    }

    /// How many objects there are.
    pub fn len(&self) -> usize {
        self.inner.store.read().len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The objects for which the index function gave `value`; empty for an unknown index.
    pub fn by_index(&self, index: &str, value: &str) -> Vec<Arc<K>> {
        all_typed(self.inner.store.read().by_index(index, value))
    }

    /// Adds an index, at any time; a name that exists keeps its first function.
    pub fn add_index(&self, name: &'static str, values: IndexFn<K>) {
        self.inner.store.write().add_index(name, index_values(values));
    }

    /// Calls `handler` for everything there is (`Added`) and then for each change, in order.
    pub fn on(&self, handler: impl Fn(&Event<K>) + Send + Sync + 'static) {
        self.inner.on(Box::new(move |change| handler(&change.typed())));
    }

    /// Changes to be taken one by one; see [`Subscription`].
    pub fn subscribe(&self) -> Subscription<K> {
        let shared = Arc::new(Queue {
            pending: Mutex::default(),
            ready: tokio::sync::Notify::new(),
        });
        let queue = Arc::downgrade(&shared);
        self.on(move |event| {
            if let Some(queue) = queue.upgrade() {
                queue.pending.lock().push(event.clone());
                queue.ready.notify_one();
            }
        });
        Subscription { shared }
    }

    /// The UIDs of the objects that exist, but whose latest version cannot be decoded. The cache may lack them.
    pub fn set_aside_uids(&self) -> Vec<String> {
        self.inner
            .set_aside
            .lock()
            .values()
            .map(|(uid, _)| uid.clone())
            .collect()
    }

    /// How often its list or watch has failed because the API server was unreachable, overloaded or broken.
    pub fn unanswered_requests(&self) -> u64 {
        self.inner.unanswered.load(Ordering::Relaxed)
    }

    /// Whether the first list is in the cache.
    pub fn has_synced(&self) -> bool {
        self.inner.progress.borrow().synced
    }

    /// Waits until the first list is in the cache.
    pub async fn synced(&self) {
        self.inner.synced().await;
    }
}

impl Inner {
    fn new(prepare: Prepare) -> Self {
        Self {
            store: RwLock::default(),
            handlers: Mutex::default(),
            progress: watch::Sender::new(Progress::default()),
            prepare,
            set_aside: Mutex::default(),
            unanswered: AtomicU64::new(0),
        }
    }

    fn start(kind: &str, events: Events, prepare: Prepare) -> Arc<Self> {
        let inner = Arc::new(Self::new(prepare));
        tokio::spawn(inner.clone().feed(events, WatchFailures::new(kind)));
        inner
    }

    async fn feed(self: Arc<Self>, mut events: Events, mut failures: WatchFailures) {
        while let Some(next) = events.next().await {
            match next {
                Ok(event) => {
                    if !matches!(event, watcher::Event::Init) {
                        failures.succeeded();
                    }
                    self.handle(event);
                }
                Err(error) => {
                    self.unanswered
                        .fetch_add(is_unavailable(&error).into(), Ordering::Relaxed);
                    failures.failed(&error).await;
                }
            }
        }
    }

    fn on(&self, handler: Handler) {
        let mut handlers = self.handlers.lock();
        let objects = self.store.read().list();
        for object in objects {
            tell(&handler, &Change::Added(object));
        }
        handlers.push(handler);
    }

    async fn synced(&self) {
        // The sender lives in self.
        let _ = self.progress.subscribe().wait_for(|p| p.synced).await;
    }

    fn handle(&self, event: watcher::Event<Box<dyn AnyObject>>) {
        let handlers = self.handlers.lock();
        let mut progress = *self.progress.borrow();
        self.note_set_aside(&event, progress.lists_started);
        let events: Vec<Change> = match event {
            _ if undecodable(&event).is_some() => self.keep_last_version(&event).into_iter().collect(),
            watcher::Event::Init => {
                progress.lists_started += 1;
                self.store.write().list_start();
                Vec::new()
            }
            // Counts once the list is whole: until then the cache does not show it.
            watcher::Event::InitApply(object) => {
                self.store.write().list_item((self.prepare)(object));
                Vec::new()
            }
            watcher::Event::InitDone => {
                progress.lists_done = progress.lists_started;
                progress.synced = true;
                self.store.write().list_done()
            }
            watcher::Event::Apply(object) => {
                let object = (self.prepare)(object);
                self.store.write().apply(object).into_iter().collect()
            }
            watcher::Event::Delete(object) => {
                let object = (self.prepare)(object);
                self.store.write().delete(object).into_iter().collect()
            }
        };
        for event in &events {
            progress.resource_version = progress.resource_version.max(version(event.object().as_ref()));
            handlers.iter().for_each(|handler| tell(handler, event));
        }
        self.progress.send_if_modified(|p| {
            let changed = *p != progress;
            *p = progress;
            changed
        });
    }

    fn note_set_aside(&self, event: &watcher::Event<Box<dyn AnyObject>>, list: u64) {
        use watcher::Event::{Apply, Delete, InitApply, InitDone};
        let mut set_aside = self.set_aside.lock();
        match (event, undecodable(event)) {
            (InitDone, _) => set_aside.retain(|_, (_, seen)| *seen == list),
            (InitApply(_) | Apply(_), Some(found)) => {
                set_aside.insert(
                    found.key(),
                    (found.metadata.uid.clone().unwrap_or_default(), list),
                );
            }
            (Apply(object) | Delete(object), _) if !set_aside.is_empty() => {
                set_aside.remove(&Key::from_metadata(object.metadata()));
            }
            _ => {}
        }
    }

    /// Handles an event whose object cannot be decoded. The cached one goes only if it is deleted or replaced.
    fn keep_last_version(&self, event: &watcher::Event<Box<dyn AnyObject>>) -> Option<Change> {
        let found: &Undecodable = undecodable(event)?;
        let mut store = self.store.write();
        let last = store.get(&found.key())?;
        match (event, last.metadata().uid == found.metadata.uid) {
            (watcher::Event::InitApply(_), true) => store.list_item(last),
            (watcher::Event::InitApply(_), false) | (watcher::Event::Apply(_), true) => {}
            _ => return store.delete(last),
        }
        None
    }
}

fn tell(handler: &Handler, change: &Change) {
    let name = || Key::from_metadata(change.object().metadata()).to_string();
    set_aside::on_panic(name, || handler(change));
}

fn version(object: &dyn AnyObject) -> u64 {
    let version = object.metadata().resource_version.as_deref();
    version.and_then(|v| v.parse().ok()).unwrap_or(0)
}

/// A cache of any kind, for waiting until it shows a write.
pub trait Cache: Send + Sync {
    /// How far the cache is now.
    fn progress(&self) -> Progress;
    /// Follows the cache.
    fn follow(&self) -> watch::Receiver<Progress>;
    /// Whether the cache holds this very object, not yet marked for deletion.
    fn holds(&self, key: &Key, uid: &str) -> bool;
}

impl<K: Object> Cache for Informer<K> {
    fn progress(&self) -> Progress {
        self.inner.progress()
    }

    fn follow(&self) -> watch::Receiver<Progress> {
        self.inner.follow()
    }

    fn holds(&self, key: &Key, uid: &str) -> bool {
        self.inner.holds(key, uid)
    }
}

impl Cache for Inner {
    fn progress(&self) -> Progress {
        *self.progress.borrow()
    }

    fn follow(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    fn holds(&self, key: &Key, uid: &str) -> bool {
        self.store.read().get(key).is_some_and(|object| {
            let meta = object.metadata();
            meta.uid.as_deref() == Some(uid) && meta.deletion_timestamp.is_none()
        })
    }
}

struct Entry {
    cache: Arc<Inner>,
    group: String,
    kind: String,
}

/// The informers of a process: asking twice for a kind gives the same cache and one watch.
#[derive(Clone)]
pub struct Informers {
    client: Client,
    /// `client` without managedFields. Made on first use, because `new` may be called outside a runtime.
    lean_client: Arc<OnceLock<Client>>,
    entries: Arc<Mutex<HashMap<TypeId, Entry>>>,
}

impl Informers {
    /// None yet; each starts when first asked for.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            lean_client: Arc::default(),
            entries: Arc::default(),
        }
    }

    /// The client the watches run on.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The cache of all objects of a kind.
    pub fn get<K: Object>(&self) -> Informer<K> {
        self.get_trimmed(|_| {})
    }

    /// As `get`; `trim` counts only for the first who asks.
    pub fn get_trimmed<K: Object>(&self, trim: fn(&mut K)) -> Informer<K> {
        self.get_or_start(|watch| watch, |object| object, trim)
    }

    /// As `get`, and another thread decodes the objects. The cache still changes only in a task of the caller's runtime.
    pub fn get_with_decoding_thread<K: Object>(&self) -> Informer<K> {
        self.get_or_start(
            |watch| decoding_thread::spawn(watch).boxed(),
            |object| object,
            |_| {},
        )
    }

    /// As `get_trimmed`, and the fields that `P` skips are not decoded.
    pub fn get_projected<P: Projection<Object: Object>>(
        &self,
        trim: fn(&mut P::Object),
    ) -> Informer<P::Object> {
        self.get_or_start(|watch| watch, |object: Projected<P>| object.0, trim)
    }

    fn get_or_start<W: Object, K: Object>(
        &self,
        wrap: fn(Events) -> Events,
        convert: fn(W) -> K,
        trim: fn(&mut K),
    ) -> Informer<K> {
        let start = |client| {
            let events = events(Api::<W>::all(client), watcher::Config::default(), |client| client);
            Entry {
                cache: Inner::start(&K::kind(&()), wrap(events), prepare(convert, trim)),
                group: K::group(&()).into_owned(),
                kind: K::kind(&()).into_owned(),
            }
        };
        Informer::of(self.shared(TypeId::of::<K>(), &start))
    }

    fn shared(&self, kind: TypeId, start: &dyn Fn(Client) -> Entry) -> Arc<Inner> {
        let lean = || without_managed_fields(self.client.clone());
        let mut entries = self.entries.lock();
        let entry = entries
            .entry(kind)
            .or_insert_with(|| start(self.lean_client.get_or_init(lean).clone()));
        entry.cache.clone()
    }

    /// The cache of a kind by name, if one was started.
    pub fn cache(&self, group: &str, kind: &str) -> Option<Arc<dyn Cache>> {
        let entries = self.entries.lock();
        let mut all = entries.values();
        all.find(|e| e.group == group && e.kind == kind)
            .map(|e| e.cache.clone() as Arc<dyn Cache>)
    }

    /// Waits until every cache asked for so far holds its first list.
    pub async fn synced(&self) {
        let following: Vec<_> = self.entries.lock().values().map(|e| e.cache.follow()).collect();
        for mut progress in following {
            // Informers live as long as the registry that holds them.
            let _ = progress.wait_for(|p| p.synced).await;
        }
    }

    /// Kinds whose first list is missing, for a health check's message.
    pub fn unsynced(&self) -> Vec<String> {
        let entries = self.entries.lock();
        let missing = entries.values().filter(|e| !e.cache.progress().synced);
        missing.map(|e| e.kind.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;

    fn object(name: &str, version: &str) -> Box<dyn AnyObject> {
        let mut object = ConfigMap::default();
        object.metadata.name = Some(name.into());
        object.metadata.resource_version = Some(version.into());
        object.metadata.uid = Some(format!("uid-{name}"));
        object.metadata.managed_fields = Some(vec![]);
        Box::new(object)
    }

    fn detached() -> Informer<ConfigMap> {
        Informer::of(Arc::new(Inner::new(prepare::<ConfigMap, _>(
            |object| object,
            |_| {},
        ))))
    }

    #[test]
    fn handlers_see_what_is_there_and_what_follows() {
        let informer = detached();
        informer.inner.handle(watcher::Event::Init);
        informer.inner.handle(watcher::Event::InitApply(object("a", "5")));
        assert!(informer.list().is_empty(), "a list shows only when whole");
        informer.inner.handle(watcher::Event::InitDone);
        assert!(informer.has_synced());
        let mut subscription = informer.subscribe();
        informer.inner.handle(watcher::Event::Apply(object("b", "7")));
        let names: Vec<String> = std::iter::from_fn(|| subscription.try_recv())
            .map(|event| event.object().metadata.name.clone().unwrap())
            .collect();
        assert_eq!(names, ["a", "b"]);
        assert_eq!(informer.progress().resource_version, 7);
        assert!(informer.get("", "a").unwrap().metadata.managed_fields.is_none());
        assert!(informer.holds(&Key::new("", "b"), "uid-b"));
        assert!(!informer.holds(&Key::new("", "b"), "uid-x"));
    }

    #[test]
    fn a_lists_versions_count_when_the_cache_shows_it() {
        let informer = detached();
        for event in [watcher::Event::Init, watcher::Event::InitApply(object("a", "5"))] {
            informer.inner.handle(event);
            assert_eq!(informer.progress().resource_version, 0);
        }
        informer.inner.handle(watcher::Event::InitDone);
        assert_eq!(informer.progress().resource_version, 5);
    }

    #[test]
    fn panics_of_handlers_and_indexes_spare_the_other_objects() {
        fn checked_name(object: &ConfigMap) -> String {
            object.metadata.name.clone().filter(|name| name != "bad").unwrap()
        }
        let (informer, seen) = (detached(), Arc::new(Mutex::new(Vec::new())));
        informer.add_index("name", |object| vec![checked_name(object)]);
        let names = seen.clone();
        informer.on(move |event| names.lock().push(checked_name(event.object())));
        for name in ["bad", "good"] {
            informer.inner.handle(watcher::Event::Apply(object(name, "1")));
        }
        informer.inner.handle(watcher::Event::Delete(object("bad", "2")));
        assert_eq!(*seen.lock(), ["good"]);
        assert_eq!((informer.len(), informer.by_index("name", "good").len()), (1, 1));
    }
}
