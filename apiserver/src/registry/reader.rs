//! Read access to the caches for authorizers, admission and handlers.

use std::collections::HashMap;
use std::sync::Arc;

use keelson_machinery::{GroupResource, ObjectReader, Status, Value};

use crate::cache::entry::Entry;
use crate::cache::resource::{Page, ResourceCache};
use crate::cache::selection::Selection;
use crate::registry::Registry;
use crate::storage::keys;

/// Reads the caches of all resources.
pub struct CacheReader {
    built_in: HashMap<GroupResource, Arc<ResourceCache>>,
    /// Custom resources come and go.
    registry: Arc<Registry>,
}

impl CacheReader {
    pub fn new(registry: Arc<Registry>) -> Self {
        Self {
            built_in: registry.caches(),
            registry,
        }
    }

    /// [`ObjectReader`] omits unreadable objects. Call this first where acting on an object's absence would do harm.
    pub fn check(&self, resource: &GroupResource, namespace: Option<&str>) -> Result<(), Status> {
        self.cache(resource)
            .map_or(Ok(()), |cache| cache.check(namespace))
    }

    fn cache(&self, resource: &GroupResource) -> Option<Arc<ResourceCache>> {
        let built_in = self.built_in.get(resource).cloned();
        built_in.or_else(|| self.registry.custom_resources().cache(resource).cloned())
    }
}

fn readable(entries: &[Arc<Entry>]) -> Vec<Arc<Value>> {
    let readable = entries.iter().filter(|entry| entry.unreadable().is_none());
    readable.map(|entry| entry.value()).collect()
}

impl ObjectReader for CacheReader {
    fn get(&self, resource: &GroupResource, namespace: Option<&str>, name: &str) -> Option<Arc<Value>> {
        let key = keys::local(namespace.unwrap_or_default(), name);
        self.cache(resource)?
            .get(&key)
            .filter(|entry| entry.unreadable().is_none())
            .map(|entry| entry.value())
    }

    fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Value>> {
        let Some(cache) = self.cache(resource) else {
            return Vec::new();
        };
        let selection = Selection::all(namespace.map(str::to_owned));
        readable(&cache.list(&selection, &Page::default()).entries)
    }

    fn pods_on_node(&self, namespace: &str, node: &str, mention: &str) -> Vec<Arc<Value>> {
        let Some(cache) = self.cache(&GroupResource::new("", "pods")) else {
            return Vec::new();
        };
        let mentions = |entry: &Arc<Entry>| entry.text.mentions(mention.as_bytes());
        let pods = cache.on_node(namespace, node).into_iter().filter(mentions);
        pods.map(|entry| entry.value()).collect()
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
