//! A view of the cluster with only one Service's EndpointSlices, so that choosing an endpoint parses no others.

use std::sync::Arc;

use keelson_machinery::labels::Selector;
use keelson_machinery::{GroupResource, ObjectReader, Value};
use serde_json::json;

use super::service::{SERVICE_NAME, SLICES};
use crate::cache::resource::Page;
use crate::cache::{ResourceCache, Selection};

pub(super) struct OwnSlices<'a> {
    pub(super) reader: &'a dyn ObjectReader,
    /// `None`: the slices come from `reader`.
    pub(super) slices: Option<&'a ResourceCache>,
    pub(super) service: &'a str,
}

impl ObjectReader for OwnSlices<'_> {
    fn get(&self, resource: &GroupResource, namespace: Option<&str>, name: &str) -> Option<Arc<Value>> {
        self.reader.get(resource, namespace, name)
    }

    fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Value>> {
        let Some(slices) = self.slices.filter(|_| *resource == SLICES) else {
            return self.reader.list(resource, namespace);
        };
        let selection = Selection {
            labels: Some(Selector::from_map(&json!({SERVICE_NAME: self.service}))),
            ..Selection::all(namespace.map(str::to_owned))
        };
        let listing = slices.list(&selection, &Page::default());
        listing.entries.iter().map(|entry| entry.value()).collect()
    }

    fn generation(&self, resource: &GroupResource) -> u64 {
        self.reader.generation(resource)
    }
}
