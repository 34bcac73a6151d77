//! What authorizers and admission may read: the server's own watch cache, never the store.

use std::sync::Arc;

use serde_json::Value;

use crate::gvk::GroupResource;

/// Read access to the current objects of the server's cache.
///
/// Answers may trail the store by the cache's lag; a caller that must not decide on stale state compares
/// versions in its own write.
pub trait ObjectReader: Send + Sync {
    /// The object, or `None` where the cache has none; `namespace` is `None` for cluster-scoped kinds.
    fn get(&self, resource: &GroupResource, namespace: Option<&str>, name: &str) -> Option<Arc<Value>>;

    /// As [`Self::get`], but only these members, such as `("spec", "nodeName")`, are sure to be present.
    fn get_members(
        &self,
        resource: &GroupResource,
        namespace: Option<&str>,
        name: &str,
        paths: &[(&str, &str)],
    ) -> Option<Arc<Value>> {
        let _ = paths;
        self.get(resource, namespace, name)
    }

    /// All objects of a resource, of one namespace or of all.
    fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Value>>;

    /// The pods of a namespace that are bound to a node; those that hold `mention` nowhere may be left out.
    fn pods_on_node(&self, namespace: &str, node: &str, mention: &str) -> Vec<Arc<Value>> {
        let _ = mention;
        let mut pods = self.list(&GroupResource::new("", "pods"), Some(namespace));
        pods.retain(|pod| pod["spec"]["nodeName"] == node);
        pods
    }

    /// Whether one of [`Self::pods_on_node`] passes the test. It may be shown without the field sets of its `managedFields`.
    fn has_pod_on_node(
        &self,
        namespace: &str,
        node: &str,
        mention: &str,
        test: &dyn Fn(&Value) -> bool,
    ) -> bool {
        self.pods_on_node(namespace, node, mention)
            .iter()
            .any(|pod| test(pod))
    }

    /// Whether what `index` gives passes the test for one of [`Self::pods_on_node`].
    ///
    /// The result for a large pod may be kept, so all calls must pass the same `index`.
    fn has_indexed_pod_on_node(
        &self,
        namespace: &str,
        node: &str,
        mention: &str,
        index: fn(&Value) -> Value,
        test: &dyn Fn(&Value) -> bool,
    ) -> bool {
        self.has_pod_on_node(namespace, node, mention, &|pod| test(&index(pod)))
    }

    /// All CRDs, for their names, versions and status. Their schemas, labels and annotations may be left out.
    fn crd_outlines(&self) -> Vec<Arc<Value>> {
        let definitions = GroupResource::new("apiextensions.k8s.io", "customresourcedefinitions");
        self.list(&definitions, None)
    }

    /// Grows with every change of the resource: equal numbers mean equal contents, so what was computed from
    /// a list can be kept until the number moves.
    fn generation(&self, resource: &GroupResource) -> u64;

    /// The object versions written since the resource had this generation; `None` if they are no longer known.
    fn written_since(&self, resource: &GroupResource, generation: u64) -> Option<Vec<Arc<Value>>> {
        let _ = (resource, generation);
        None
    }
}

/// Updates that an index takes between two rebuilds, at least.
const UPDATES_MIN: usize = 1_024;

/// Feeds an index that only adds entries and whose user checks each one against the current object.
///
/// The index is rebuilt after as many updates as it had objects. That bounds its stale entries at a constant cost per update.
#[derive(Debug, Default)]
pub struct IndexFeed {
    generation: Option<u64>,
    updates_left: usize,
}

/// What to add to an index.
pub struct IndexUpdate {
    /// Clear the index first.
    pub rebuild: bool,
    pub objects: Vec<Arc<Value>>,
}

impl IndexFeed {
    pub fn is_current(&self, reader: &dyn ObjectReader, resource: &GroupResource) -> bool {
        self.generation == Some(reader.generation(resource))
    }

    /// The objects that the index may lack.
    pub fn advance(&mut self, reader: &dyn ObjectReader, resource: &GroupResource) -> IndexUpdate {
        let seen = self.generation.replace(reader.generation(resource));
        let written = seen.and_then(|seen| reader.written_since(resource, seen));
        if let Some(objects) = written.filter(|objects| objects.len() <= self.updates_left) {
            self.updates_left -= objects.len();
            return IndexUpdate {
                rebuild: false,
                objects,
            };
        }
        let objects = reader.list(resource, None);
        self.updates_left = objects.len().max(UPDATES_MIN);
        IndexUpdate {
            rebuild: true,
            objects,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two objects, and this many writes between any two reads.
    struct Writes(Option<usize>);

    impl ObjectReader for Writes {
        fn get(&self, _: &GroupResource, _: Option<&str>, _: &str) -> Option<Arc<Value>> {
            None
        }

        fn list(&self, _: &GroupResource, _: Option<&str>) -> Vec<Arc<Value>> {
            vec![Arc::default(); 2]
        }

        fn generation(&self, _: &GroupResource) -> u64 {
            1
        }

        fn written_since(&self, _: &GroupResource, _: u64) -> Option<Vec<Arc<Value>>> {
            self.0.map(|count| vec![Arc::default(); count])
        }
    }

    #[test]
    fn an_index_is_rebuilt_at_first_after_many_updates_and_without_history() {
        let mut feed = IndexFeed::default();
        let updates = [Some(1), Some(1), Some(UPDATES_MIN - 1), Some(1), Some(1), None].map(|writes| {
            let update = feed.advance(&Writes(writes), &GroupResource::new("", "things"));
            (update.rebuild, update.objects.len())
        });
        assert_eq!(
            updates,
            [
                (true, 2),
                (false, 1),
                (false, UPDATES_MIN - 1),
                (true, 2),
                (false, 1),
                (true, 2)
            ]
        );
    }
}
