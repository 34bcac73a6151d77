//! Caches the ConfigMaps and Secrets that pods refer to, with one watch per object, as the Node authorizer requires.
//!
//! A watch lasts from the first reference to the last. Changes trigger volume refreshes.

use crate::settings::limits;
use futures::StreamExt;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use keelson_client::watcher::name_selector;
use kube::runtime::watcher;
use kube::{Api, Resource};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// How long a first answer may take before the reference counts as failed for now.
pub(crate) const FIRST_ANSWER: Duration = Duration::from_secs(10);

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
}

/// Both kinds.
pub struct Objects {
    pub config_maps: Watched<ConfigMap>,
    pub secrets: Watched<Secret>,
}

impl Objects {
    pub fn new(client: kube::Client, changed: Changed) -> Self {
        Objects {
            config_maps: Watched::new(client.clone(), changed.clone()),
            secrets: Watched::new(client, changed),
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
    fn new(client: kube::Client, changed: Changed) -> Self {
        Watched {
            client,
            entries: Arc::default(),
            changed,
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
        if !entries.contains_key(&key) && entries.len() >= limits::WATCHED_OBJECTS_MAX {
            return Err(Missing::Failed(
                "too many config maps and secrets are in use on this node".into(),
            ));
        }
        let entry = entries.entry(key.clone()).or_insert_with(|| {
            let (sender, state) = watch::channel(Known::Loading);
            let api = Api::<K>::namespaced(self.client.clone(), namespace);
            let task = tokio::spawn(feed(api, key, sender, self.entries.clone(), self.changed.clone()))
                .abort_handle();
            Entry {
                state,
                users: HashSet::new(),
                task,
            }
        });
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

async fn feed<K>(
    api: Api<K>,
    key: (String, String),
    sender: watch::Sender<Known<K>>,
    entries: Entries<K>,
    changed: Changed,
) where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
{
    let config = watcher::Config::default().fields(&name_selector(&key.1));
    let mut stream = keelson_client::watch(api, config);
    let mut listed = None;
    let mut pause = Duration::from_millis(200);
    while let Some(next) = stream.next().await {
        let known = match next {
            Ok(watcher::Event::Init) => {
                listed = None;
                continue;
            }
            Ok(watcher::Event::InitApply(object)) => {
                listed = Some(object);
                continue;
            }
            Ok(watcher::Event::InitDone) => listed
                .take()
                .map_or(Known::Absent, |o| Known::Present(Arc::new(o))),
            Ok(watcher::Event::Apply(object)) => Known::Present(Arc::new(object)),
            Ok(watcher::Event::Delete(_)) => Known::Absent,
            Err(error) => {
                // A lost watch resumes by itself; only a reference that never had an answer fails.
                if !matches!(*sender.borrow(), Known::Present(_) | Known::Absent) {
                    sender.send_replace(Known::Failed(keelson_base::error::chain(&error)));
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(Duration::from_secs(30));
                continue;
            }
        };
        pause = Duration::from_millis(200);
        let first = matches!(*sender.borrow(), Known::Loading);
        sender.send_replace(known);
        if !first {
            let users = entries
                .lock()
                .get(&key)
                .map(|e| e.users.clone())
                .unwrap_or_default();
            changed(&users);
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
        let maps = Watched::<ConfigMap>::new(kube::Client::new(service, "n"), Arc::new(|_| {}));
        assert_eq!(maps.get("u", "n", "optional").await, Err(Missing::NotFound));
        requests.wait_for(|count| *count >= 3).await.unwrap();
        assert_eq!(maps.get("u", "n", "optional").await, Err(Missing::NotFound));
    }
}
