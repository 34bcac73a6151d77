//! Read access to the caches for authorizers, admission and handlers.
//!
//! While a cache is loading, a single object is read from the store, and any other read marks the request as incomplete.

use std::collections::HashMap;
use std::sync::Arc;

use keelson_machinery::{GroupResource, ObjectReader, Status, Value};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::cache::entry::Entry;
use crate::cache::resource::{Page, ResourceCache};
use crate::cache::selection::Selection;
use crate::incomplete;
use crate::limits::CACHE_WAIT;
use crate::registry::crd::DEFINITIONS;
use crate::registry::{Registry, outline};
use crate::storage::keys;

/// Threads that may wait for the store in place of a loading cache. Further requests are told to retry.
const STORE_READS_MAX: usize = 24;

/// Reads the caches of all resources.
pub struct CacheReader {
    built_in: HashMap<GroupResource, Arc<ResourceCache>>,
    /// Custom resources come and go.
    registry: Arc<Registry>,
    store_reads: Semaphore,
}

impl CacheReader {
    pub fn new(registry: Arc<Registry>) -> Self {
        Self {
            built_in: registry.caches(),
            registry,
            store_reads: Semaphore::new(STORE_READS_MAX),
        }
    }

    /// [`ObjectReader`] omits unreadable objects. Call this first where acting on an object's absence would do harm.
    pub fn check(&self, resource: &GroupResource, namespace: Option<&str>) -> Result<(), Status> {
        self.cache(resource)
            .map_or(Ok(()), |cache| cache.check(namespace))
    }

    /// The readable objects of a resource, not parsed.
    pub(crate) fn entries(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Entry>> {
        let Some(cache) = self.loaded(resource) else {
            return Vec::new();
        };
        let selection = Selection::all(namespace.map(str::to_owned));
        let listing = cache.list(&selection, &Page::default());
        let all = listing.entries.iter();
        all.filter(|entry| entry.unreadable().is_none())
            .cloned()
            .collect()
    }

    /// One readable object, not parsed.
    fn entry(&self, resource: &GroupResource, namespace: Option<&str>, name: &str) -> Option<Arc<Entry>> {
        let key = keys::local(namespace.unwrap_or_default(), name);
        let cache = self.cache(resource)?;
        let entry = match cache.is_loading() {
            false => cache.get(&key),
            true => self.get_stored(resource, &key).unwrap_or_else(|| {
                incomplete::mark();
                None
            }),
        };
        entry.filter(|entry| entry.unreadable().is_none())
    }

    /// The pods of a namespace on a node whose text holds `mention`.
    fn pod_entries(&self, namespace: &str, node: &str, mention: &str) -> impl Iterator<Item = Arc<Entry>> {
        let cache = self.loaded(&GroupResource::new("", "pods"));
        let pods = cache
            .map(|cache| cache.on_node(namespace, node))
            .unwrap_or_default();
        pods.into_iter()
            .filter(move |entry| entry.text.mentions(mention.as_bytes()))
    }

    /// The outer `None`: the store gave no answer.
    fn get_stored(&self, resource: &GroupResource, key: &str) -> Option<Option<Arc<Entry>>> {
        let hub = &self.registry.cached(resource)?.hub;
        let _thread = self.store_reads.try_acquire().ok()?;
        let read = tokio::time::timeout(CACHE_WAIT, hub.get(key));
        super::aside(|| Handle::current().block_on(read)).ok()?.ok()
    }

    /// The cache for a read of many objects.
    fn loaded(&self, resource: &GroupResource) -> Option<Arc<ResourceCache>> {
        let cache = self.cache(resource)?;
        if cache.is_loading() {
            incomplete::mark();
            return None;
        }
        Some(cache)
    }

    fn cache(&self, resource: &GroupResource) -> Option<Arc<ResourceCache>> {
        let built_in = self.built_in.get(resource).cloned();
        built_in.or_else(|| self.registry.custom_resources().cache(resource).cloned())
    }
}

fn readable(entries: &[Arc<Entry>]) -> Vec<Arc<Value>> {
    let readable = entries.iter().filter(|entry| entry.unreadable().is_none());
    let is_long = entries.len() > crate::limits::LONG_LOAD_OBJECTS;
    crate::long_work::aside_if(is_long, || readable.map(|entry| entry.value()).collect())
}

impl ObjectReader for CacheReader {
    fn get(&self, resource: &GroupResource, namespace: Option<&str>, name: &str) -> Option<Arc<Value>> {
        Some(self.entry(resource, namespace, name)?.value())
    }

    fn get_members(
        &self,
        resource: &GroupResource,
        namespace: Option<&str>,
        name: &str,
        paths: &[(&str, &str)],
    ) -> Option<Arc<Value>> {
        Some(self.entry(resource, namespace, name)?.members(paths))
    }

    fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Value>> {
        let Some(cache) = self.loaded(resource) else {
            return Vec::new();
        };
        let selection = Selection::all(namespace.map(str::to_owned));
        readable(&cache.list(&selection, &Page::default()).entries)
    }

    fn crd_outlines(&self) -> Vec<Arc<Value>> {
        Outlines(self).list(&DEFINITIONS, None)
    }

    fn pods_on_node(&self, namespace: &str, node: &str, mention: &str) -> Vec<Arc<Value>> {
        let pods = self.pod_entries(namespace, node, mention);
        pods.map(|entry| entry.value()).collect()
    }

    fn has_pod_on_node(
        &self,
        namespace: &str,
        node: &str,
        mention: &str,
        test: &dyn Fn(&Value) -> bool,
    ) -> bool {
        self.pod_entries(namespace, node, mention)
            .any(|entry| without_field_sets(&entry).is_some_and(|pod| test(&pod)))
    }

    fn has_indexed_pod_on_node(
        &self,
        namespace: &str,
        node: &str,
        mention: &str,
        index: fn(&Value) -> Value,
        test: &dyn Fn(&Value) -> bool,
    ) -> bool {
        self.pod_entries(namespace, node, mention).any(|entry| {
            let make = || without_field_sets(&entry).map_or(Value::Null, |pod| index(&pod));
            test(&entry.outline_or(make))
        })
    }

    fn generation(&self, resource: &GroupResource) -> u64 {
        self.cache(resource).map_or(0, |cache| cache.generation())
    }

    fn written_since(&self, resource: &GroupResource, generation: u64) -> Option<Vec<Arc<Value>>> {
        // The cache of a custom resource can be replaced, and its generation with it.
        let entries = self.built_in.get(resource)?.written_since(generation)?;
        Some(readable(&entries))
    }
}

fn without_field_sets(entry: &Entry) -> Option<Value> {
    serde_json::from_slice(&entry.text.with_stretches_as(b"{}")).ok()
}

/// Reads CRDs as their [outlines](outline).
pub(crate) struct Outlines<'a>(pub(crate) &'a CacheReader);

fn outlines(entries: &[Arc<Entry>]) -> Vec<Arc<Value>> {
    let readable = entries.iter().filter(|entry| entry.unreadable().is_none());
    readable.map(|entry| outline::of(entry)).collect()
}

impl ObjectReader for Outlines<'_> {
    fn get(&self, resource: &GroupResource, _: Option<&str>, name: &str) -> Option<Arc<Value>> {
        let entry = self.0.cache(resource)?.get(name)?;
        entry.unreadable().is_none().then(|| outline::of(&entry))
    }

    fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Value>> {
        outlines(&self.0.entries(resource, namespace))
    }

    fn generation(&self, resource: &GroupResource) -> u64 {
        self.0.generation(resource)
    }

    fn written_since(&self, resource: &GroupResource, generation: u64) -> Option<Vec<Arc<Value>>> {
        let entries = self.0.built_in.get(resource)?.written_since(generation)?;
        Some(outlines(&entries))
    }
}
