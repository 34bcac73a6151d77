//! The contents of one informer: objects by key, with named indexes. Pure: no clock, no I/O.
//!
//! Example: with an index `"node"` that maps a Pod to `spec.nodeName`, `by_index("node", "n1")` is the pods of n1,
//! kept current by `apply` and `delete` without scanning.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use kube::Resource;
use kube::api::ObjectMeta;

use crate::set_aside;
use crate::watcher::AnyObject;

/// Namespace (empty for cluster-scoped kinds) and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Empty when the kind has no namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

impl Key {
    /// A key from its parts.
    pub fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// The key of an object.
    pub fn of<K: Resource>(object: &K) -> Self {
        Self::from_metadata(object.meta())
    }

    pub(crate) fn from_metadata(meta: &ObjectMeta) -> Self {
        Self {
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

/// A change of one object, as seen by handlers and subscriptions.
#[derive(Debug)]
pub enum Event<K> {
    /// Was not there before.
    Added(Arc<K>),
    /// Changed. In a subscription, which merges events, `old` and `new` may be different objects (uid) of one name.
    Modified {
        /// Before.
        old: Arc<K>,
        /// After.
        new: Arc<K>,
    },
    /// Gone; the last known state.
    Deleted(Arc<K>),
}

impl<K> Clone for Event<K> {
    fn clone(&self) -> Self {
        match self {
            Self::Added(new) => Self::Added(new.clone()),
            Self::Modified { old, new } => Self::Modified {
                old: old.clone(),
                new: new.clone(),
            },
            Self::Deleted(old) => Self::Deleted(old.clone()),
        }
    }
}

impl<K> Event<K> {
    /// The object after the change, or its last state when it is gone.
    pub fn object(&self) -> &Arc<K> {
        match self {
            Self::Added(object) | Self::Deleted(object) => object,
            Self::Modified { new, .. } => new,
        }
    }
}

/// Which index values an object has.
pub type IndexFn<K> = fn(&K) -> Vec<String>;

pub(crate) type Cached = Arc<dyn AnyObject>;
pub(crate) type IndexValues = Box<dyn Fn(&dyn AnyObject) -> Vec<String> + Send + Sync>;

/// An object of a store that holds only `K`s.
pub(crate) fn typed<K: Send + Sync + 'static>(object: Cached) -> Arc<K> {
    let object: Arc<dyn Any + Send + Sync> = object;
    object.downcast().expect("a store holds one kind")
}

/// An index function for a store that holds only `K`s.
pub(crate) fn index_values<K: 'static>(values: IndexFn<K>) -> IndexValues {
    Box::new(move |object| {
        let typed = (object as &dyn Any)
            .downcast_ref()
            .expect("a store holds one kind");
        let name = || Key::from_metadata(object.metadata()).to_string();
        set_aside::on_panic(name, || values(typed)).unwrap_or_default()
    })
}

/// An [`Event`] of any kind.
pub(crate) enum Change {
    Added(Cached),
    Modified { old: Cached, new: Cached },
    Deleted(Cached),
}

impl Change {
    pub(crate) fn object(&self) -> &Cached {
        match self {
            Self::Added(object) | Self::Deleted(object) | Self::Modified { new: object, .. } => object,
        }
    }

    pub(crate) fn typed<K: Send + Sync + 'static>(&self) -> Event<K> {
        match self {
            Self::Added(new) => Event::Added(typed(new.clone())),
            Self::Modified { old, new } => Event::Modified {
                old: typed(old.clone()),
                new: typed(new.clone()),
            },
            Self::Deleted(old) => Event::Deleted(typed(old.clone())),
        }
    }
}

struct Index {
    values: IndexValues,
    keys: HashMap<String, BTreeSet<Arc<Key>>>,
}

/// Objects of one kind. The kind is no type parameter, so that the maps are compiled once.
#[derive(Default)]
pub(crate) struct Store {
    /// The indexes share these keys.
    objects: BTreeMap<Arc<Key>, Cached>,
    indexes: HashMap<&'static str, Index>,
    /// Collects a running list; swapped in by `list_done`.
    listing: Option<BTreeMap<Key, Cached>>,
}

impl Store {
    pub(crate) fn add_index(&mut self, name: &'static str, values: IndexValues) {
        if self.indexes.contains_key(name) {
            return;
        }
        let mut index = Index {
            values,
            keys: HashMap::new(),
        };
        for (key, object) in &self.objects {
            index.insert(key, (index.values)(object.as_ref()));
        }
        self.indexes.insert(name, index);
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Cached> {
        self.objects.get(key).cloned()
    }

    pub(crate) fn list(&self) -> Vec<Cached> {
        self.objects.values().cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.objects.len()
    }

    pub(crate) fn list_namespace(&self, namespace: &str) -> Vec<Cached> {
        self.objects
            .range::<Key, _>(Key::new(namespace, "")..)
            .take_while(|(key, _)| key.namespace == namespace)
            .map(|(_, object)| object.clone())
            .collect()
    }

    pub(crate) fn by_index(&self, index: &str, value: &str) -> Vec<Cached> {
        let Some(keys) = self.indexes.get(index).and_then(|i| i.keys.get(value)) else {
            return Vec::new();
        };
        keys.iter()
            .filter_map(|key| self.objects.get(key).cloned())
            .collect()
    }

    /// Adds or replaces; `None` when nothing changed (same uid and resourceVersion).
    pub(crate) fn apply(&mut self, object: Cached) -> Option<Change> {
        let key = Key::from_metadata(object.metadata());
        let key = match self.objects.get_key_value(&key) {
            Some((known, _)) => known.clone(),
            None => Arc::new(key),
        };
        let before = self.objects.insert(key.clone(), object.clone());
        for index in self.indexes.values_mut() {
            let old = before.as_deref().map(&index.values).unwrap_or_default();
            let new = (index.values)(object.as_ref());
            if old != new {
                index.remove(&key, old);
                index.insert(&key, new);
            }
        }
        match before {
            None => Some(Change::Added(object)),
            Some(old) if same(old.as_ref(), object.as_ref()) => None,
            Some(old) => Some(Change::Modified { old, new: object }),
        }
    }

    /// Removes; the event carries the state given by the server.
    pub(crate) fn delete(&mut self, object: Cached) -> Option<Change> {
        let key = Key::from_metadata(object.metadata());
        let old = self.objects.remove(&key)?;
        for index in self.indexes.values_mut() {
            index.remove(&key, (index.values)(old.as_ref()));
        }
        Some(Change::Deleted(object))
    }

    pub(crate) fn list_start(&mut self) {
        self.listing = Some(BTreeMap::new());
    }

    pub(crate) fn list_item(&mut self, object: Cached) {
        let key = Key::from_metadata(object.metadata());
        // Sharing unchanged objects keeps a relist from doubling the cache's memory.
        let unchanged = self
            .objects
            .get(&key)
            .filter(|old| same(old.as_ref(), object.as_ref()));
        self.listing
            .get_or_insert_default()
            .insert(key, unchanged.cloned().unwrap_or(object));
    }

    /// Ends a list: what differs from before, deletions first and additions last. An object that another of its name
    /// has replaced is deleted, as the watch would have shown it.
    pub(crate) fn list_done(&mut self) -> Vec<Change> {
        let fresh = self.listing.take().unwrap_or_default();
        let gone: Vec<Cached> = self
            .objects
            .iter()
            .filter(|(key, old)| {
                fresh
                    .get(key.as_ref())
                    .is_none_or(|new| new.metadata().uid != old.metadata().uid)
            })
            .map(|(_, object)| object.clone())
            .collect();
        let mut events: Vec<Change> = gone.into_iter().filter_map(|o| self.delete(o)).collect();
        events.extend(fresh.into_values().filter_map(|object| self.apply(object)));
        // A change may free what a new object needs, such as a finished pod's room on its node.
        events.sort_by_key(|event| matches!(event, Change::Added(_)));
        events
    }
}

impl Index {
    fn insert(&mut self, key: &Arc<Key>, values: Vec<String>) {
        for value in values {
            self.keys.entry(value).or_default().insert(key.clone());
        }
    }

    fn remove(&mut self, key: &Key, values: Vec<String>) {
        for value in values {
            if let Some(keys) = self.keys.get_mut(&value) {
                keys.remove(key);
                if keys.is_empty() {
                    self.keys.remove(&value);
                }
            }
        }
    }
}

fn same(a: &dyn AnyObject, b: &dyn AnyObject) -> bool {
    let (a, b) = (a.metadata(), b.metadata());
    a.uid == b.uid && a.resource_version == b.resource_version
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;

    fn pod(name: &str, version: &str, node: &str) -> Arc<Pod> {
        let mut pod = Pod::default();
        pod.metadata.namespace = Some("ns".into());
        pod.metadata.name = Some(name.into());
        pod.metadata.resource_version = Some(version.into());
        pod.spec.get_or_insert_default().node_name = Some(node.into());
        Arc::new(pod)
    }

    fn by_node(pod: &Pod) -> Vec<String> {
        pod.spec.iter().filter_map(|s| s.node_name.clone()).collect()
    }

    #[test]
    fn indexes_follow_changes() {
        let mut store = Store::default();
        store.apply(pod("a", "1", "n1"));
        store.add_index("node", index_values(by_node));
        store.apply(pod("b", "2", "n1"));
        assert_eq!(store.by_index("node", "n1").len(), 2);
        store.apply(pod("a", "3", "n2"));
        assert_eq!(store.by_index("node", "n1").len(), 1);
        assert_eq!(store.by_index("node", "n2").len(), 1);
        store.delete(pod("b", "4", "n1"));
        assert!(store.by_index("node", "n1").is_empty());
        assert_eq!(store.list_namespace("ns").len(), 1);
        assert!(store.list_namespace("n").is_empty());
    }

    #[test]
    fn a_list_yields_only_differences() {
        let mut store = Store::default();
        for name in ["gone", "kept", "changed", "replaced"] {
            store.apply(pod(name, "1", "n"));
        }
        store.list_start();
        for (name, version) in [("kept", "1"), ("changed", "2"), ("added", "3")] {
            store.list_item(pod(name, version, "n"));
        }
        let mut successor = pod("replaced", "4", "n");
        Arc::make_mut(&mut successor).metadata.uid = Some("other".into());
        store.list_item(successor);
        let seen: Vec<String> = store
            .list_done()
            .iter()
            .map(|event| {
                let event = event.typed::<Pod>();
                let name = event.object().metadata.name.clone().unwrap();
                match event {
                    Event::Added(_) => format!("+{name}"),
                    Event::Modified { .. } => format!("~{name}"),
                    Event::Deleted(_) => format!("-{name}"),
                }
            })
            .collect();
        assert_eq!(seen, ["-gone", "-replaced", "~changed", "+added", "+replaced"]);
    }

    #[test]
    fn relist_keeps_one_copy_of_an_unchanged_object() {
        let (mut store, cached) = (Store::default(), pod("a", "1", "n"));
        store.apply(cached.clone());
        store.list_start();
        store.list_item(pod("a", "1", "n"));
        store.list_done();
        assert!(Arc::ptr_eq(&typed(store.list().remove(0)), &cached));
    }

    #[test]
    fn a_repeated_object_is_no_event() {
        let mut store = Store::default();
        assert!(store.apply(pod("a", "1", "n")).is_some());
        assert!(store.apply(pod("a", "1", "n")).is_none());
    }
}
