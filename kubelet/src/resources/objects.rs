//! Caches the ConfigMaps and Secrets that pods refer to, with one watch per object, as the Node authorizer requires.
//!
//! A watch lasts from the first reference to the last. Changes trigger volume refreshes. An object counts against the
//! limits of its namespace, and of the pod that referred to it first.

use super::shares::{Owner, Share, Shares};
use crate::settings::pools;
use futures::StreamExt;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::watcher::name_selector;
use kube::runtime::watcher;
use kube::{Api, Resource};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::{HashMap, HashSet, hash_map};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// How long a first answer may take before the reference counts as failed for now.
pub(crate) const FIRST_ANSWER: Duration = Duration::from_secs(10);

/// The memory that a key takes besides its name and value.
const KEY_OVERHEAD_BYTES: usize = 128;

/// Why an object cannot be used now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missing {
    NotFound,
    /// The API server did not answer, or refused.
    Failed(String),
}

#[derive(Clone)]
enum Known<K> {
    Loading,
    Present(Arc<K>),
    Absent,
    Failed(String),
}

struct Entry<K> {
    state: watch::Receiver<Known<K>>,
    users: HashSet<String>,
    task: AbortHandle,
    _share: Share,
}

/// Called with the uids of the pods that refer to a changed object.
pub type Changed = Arc<dyn Fn(&HashSet<String>) + Send + Sync>;

type Entries<K> = Arc<Mutex<HashMap<(String, String), Entry<K>>>>;

/// The watched objects of one kind.
pub struct Watched<K> {
    client: kube::Client,
    /// Guards the table of watches; held for look-ups only.
    entries: Entries<K>,
    changed: Changed,
    /// Both pools are shared with the other kind.
    watches: Shares,
    bytes: Shares,
    size: fn(&K) -> usize,
}

/// Both kinds.
pub struct Objects {
    pub config_maps: Watched<ConfigMap>,
    pub secrets: Watched<Secret>,
}

impl Objects {
    pub fn new(client: kube::Client, changed: Changed) -> Self {
        let shares = (Shares::new(pools::WATCHES), Shares::new(pools::WATCHED_BYTES));
        Objects {
            config_maps: Watched::new(client.clone(), changed.clone(), shares.clone(), config_map_size),
            secrets: Watched::new(client, changed, shares, secret_size),
        }
    }

    /// Has these pods set up their volumes again, without waiting for their back-off.
    pub(crate) fn notify(&self, pod_uids: &HashSet<String>) {
        (self.config_maps.changed)(pod_uids);
    }

    /// `notify`, for other sources of volumes.
    pub(crate) fn notifier(&self) -> Changed {
        self.config_maps.changed.clone()
    }

    /// Ends the watches only this pod needed.
    pub fn release(&self, pod_uid: &str) {
        self.config_maps.release(pod_uid);
        self.secrets.release(pod_uid);
    }
}

impl<K> Watched<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + Sync
        + 'static,
{
    fn new(
        client: kube::Client,
        changed: Changed,
        (watches, bytes): (Shares, Shares),
        size: fn(&K) -> usize,
    ) -> Self {
        Watched {
            client,
            entries: Arc::default(),
            changed,
            watches,
            bytes,
            size,
        }
    }

    /// The object as the API server has it, on behalf of a pod.
    pub async fn get(&self, pod_uid: &str, namespace: &str, name: &str) -> Result<Arc<K>, Missing> {
        let mut state = self.follow(pod_uid, namespace, name)?;
        let settled = state.wait_for(|known| !matches!(known, Known::Loading));
        match tokio::time::timeout(FIRST_ANSWER, settled).await {
            Ok(Ok(known)) => match &*known {
                Known::Present(object) => Ok(object.clone()),
                Known::Failed(why) => Err(Missing::Failed(why.clone())),
                _ => Err(Missing::NotFound),
            },
            _ => Err(Missing::Failed(
                "failed to sync cache: timed out waiting for the condition".into(),
            )),
        }
    }

    fn follow(
        &self,
        pod_uid: &str,
        namespace: &str,
        name: &str,
    ) -> Result<watch::Receiver<Known<K>>, Missing> {
        let mut entries = self.entries.lock();
        let key = (namespace.to_owned(), name.to_owned());
        let entry = match entries.entry(key.clone()) {
            hash_map::Entry::Occupied(entry) => entry.into_mut(),
            hash_map::Entry::Vacant(entry) => {
                let owner = Owner::pod(namespace, pod_uid);
                let share = self.watches.take(owner.clone(), 1);
                let share = share.map_err(|error| Missing::Failed(error.to_string()))?;
                let (sender, state) = watch::channel(Known::Loading);
                let feed = Feed {
                    api: Api::namespaced(self.client.clone(), namespace),
                    key,
                    sender,
                    entries: self.entries.clone(),
                    changed: self.changed.clone(),
                    share: self.bytes.empty(owner.clone()),
                    bytes: self.bytes.clone(),
                    owner,
                    size: self.size,
                    refused_size: None,
                };
                entry.insert(Entry {
                    state,
                    users: HashSet::new(),
                    task: tokio::spawn(feed.run()).abort_handle(),
                    _share: share,
                })
            }
        };
        entry.users.insert(pod_uid.to_owned());
        Ok(entry.state.clone())
    }

    fn release(&self, pod_uid: &str) {
        self.entries.lock().retain(|_, entry| {
            entry.users.remove(pod_uid);
            if entry.users.is_empty() {
                entry.task.abort();
            }
            !entry.users.is_empty()
        });
    }
}

fn config_map_size(map: &ConfigMap) -> usize {
    let texts = map
        .data
        .iter()
        .flatten()
        .map(|(key, value)| key.len() + value.len());
    let binary = map
        .binary_data
        .iter()
        .flatten()
        .map(|(key, value)| key.len() + value.0.len());
    texts.chain(binary).map(|bytes| bytes + KEY_OVERHEAD_BYTES).sum()
}

pub(crate) fn secret_size(secret: &Secret) -> usize {
    let entries = secret.data.iter().flatten();
    entries
        .map(|(key, value)| key.len() + value.0.len() + KEY_OVERHEAD_BYTES)
        .sum()
}

/// The task that keeps one entry current.
struct Feed<K> {
    api: Api<K>,
    key: (String, String),
    sender: watch::Sender<Known<K>>,
    entries: Entries<K>,
    changed: Changed,
    bytes: Shares,
    owner: Owner,
    share: Share,
    size: fn(&K) -> usize,
    /// The size of the current version, if there was no room to keep it.
    refused_size: Option<usize>,
}

impl<K> Feed<K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
{
    async fn run(mut self) {
        let config = watcher::Config::default().fields(&name_selector(&self.key.1));
        let mut stream = keelson_client::watch(self.api.clone(), config.clone());
        let mut listed = None;
        let mut pause = Duration::from_millis(200);
        loop {
            let wanted = self.refused_size;
            let next = tokio::select! {
                next = stream.next() => Ok(next),
                room = self.bytes.wait(self.owner.clone(), wanted.unwrap_or(0)), if wanted.is_some() => Err(room),
            };
            let event = match next {
                Ok(Some(event)) => event,
                Ok(None) => return,
                Err(room) => {
                    // The refused version was not kept, so it is read again.
                    (self.share, self.refused_size) = (room, None);
                    stream = keelson_client::watch(self.api.clone(), config.clone());
                    continue;
                }
            };
            match event {
                Ok(watcher::Event::Init) => listed = None,
                Ok(watcher::Event::InitApply(object)) => listed = Some(object),
                Ok(watcher::Event::InitDone) => self.publish(listed.take(), &mut pause),
                Ok(watcher::Event::Apply(object)) => self.publish(Some(object), &mut pause),
                Ok(watcher::Event::Delete(_)) => self.publish(None, &mut pause),
                Err(error) => {
                    // A lost watch resumes by itself; only a reference that never had an answer fails.
                    if !matches!(*self.sender.borrow(), Known::Present(_) | Known::Absent) {
                        self.sender
                            .send_replace(Known::Failed(keelson_base::error::chain(&error)));
                    }
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(Duration::from_secs(30));
                }
            }
        }
    }

    /// Stores a version, tells its users, and resets the pause after errors.
    fn publish(&mut self, object: Option<K>, pause: &mut Duration) {
        *pause = Duration::from_millis(200);
        let size = object.as_ref().map_or(0, self.size);
        let resized = self.share.resize(size);
        self.refused_size = resized.is_err().then_some(size);
        let known = match (resized, object) {
            (Err(error), _) => {
                self.share.clear();
                Known::Failed(error.to_string())
            }
            (Ok(()), Some(mut object)) => {
                // Annotations and managed fields can be larger than the data, and no pod sees them.
                let all = std::mem::take(object.meta_mut());
                *object.meta_mut() = ObjectMeta {
                    name: all.name,
                    namespace: all.namespace,
                    uid: all.uid,
                    resource_version: all.resource_version,
                    ..ObjectMeta::default()
                };
                Known::Present(Arc::new(object))
            }
            (Ok(()), None) => Known::Absent,
        };
        if !matches!(self.sender.send_replace(known), Known::Loading) {
            let users = self
                .entries
                .lock()
                .get(&self.key)
                .map(|entry| entry.users.clone());
            (self.changed)(&users.unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_exactly_the_referenced_name() {
        for name in ["db", "db,", "=db", r"db\,type=a"] {
            let selector = keelson_machinery::fields::Selector::parse(&name_selector(name)).unwrap();
            assert_eq!(selector.requires_exact_match("metadata.name"), Some(name));
        }
    }

    #[tokio::test]
    async fn absent_object_stays_absent_while_the_api_is_down() {
        let (requested, mut requests) = watch::channel(0);
        let service = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            requested.send_modify(|count| *count += 1);
            let (code, body) = match *requested.borrow() {
                1 => (200, r#"{"metadata": {"resourceVersion": "1"}, "items": []}"#),
                _ => (500, r#"{"status": "Failure", "code": 500}"#),
            };
            let body = kube::client::Body::from(body.as_bytes().to_vec());
            std::future::ready(http::Response::builder().status(code).body(body))
        });
        let maps = Objects::new(kube::Client::new(service, "n"), Arc::new(|_| {})).config_maps;
        assert_eq!(maps.get("u", "n", "optional").await, Err(Missing::NotFound));
        requests.wait_for(|count| *count >= 3).await.unwrap();
        assert_eq!(maps.get("u", "n", "optional").await, Err(Missing::NotFound));
    }

    /// Every ConfigMap exists, with one value of `bytes`, and never changes.
    fn objects_of(bytes: usize) -> Objects {
        let item = serde_json::json!({"metadata": {"name": "m"}, "data": {"k": "x".repeat(bytes)}});
        let list = serde_json::json!({"metadata": {"resourceVersion": "1"}, "items": [item]}).to_string();
        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let is_watch = request
                .uri()
                .query()
                .is_some_and(|query| query.contains("watch=true"));
            let body = (!is_watch).then(|| kube::client::Body::from(list.clone().into_bytes()));
            async move {
                match body {
                    Some(body) => http::Response::builder().body(body),
                    None => std::future::pending().await,
                }
            }
        });
        Objects::new(kube::Client::new(service, "n"), Arc::new(|_| {}))
    }

    #[tokio::test]
    async fn one_namespace_cannot_take_all_watches() {
        let objects = objects_of(1);
        let follow = |pod: usize, namespace, name: usize| {
            let (pod, name) = (format!("{namespace}{pod}"), name.to_string());
            objects.config_maps.follow(&pod, namespace, &name).is_ok()
        };
        assert!(!(0..10_000).all(|name| follow(name / 100, "a", name)));
        assert!(follow(0, "b", 0));
    }

    #[tokio::test]
    async fn objects_beyond_the_pods_bytes_are_loaded_once_there_is_room() {
        let objects = objects_of(24 << 20);
        for name in ["a", "b"] {
            assert!(objects.config_maps.get("first", "n", name).await.is_ok());
        }
        let refused = objects.config_maps.get("first", "n", "c").await.err();
        assert!(
            matches!(&refused, Some(Missing::Failed(why)) if why.contains("67108864")),
            "{refused:?}"
        );
        let mut state = objects.config_maps.follow("second", "n", "c").unwrap();
        objects.release("first");
        assert!(
            state
                .wait_for(|known| matches!(known, Known::Present(_)))
                .await
                .is_ok()
        );
    }
}
