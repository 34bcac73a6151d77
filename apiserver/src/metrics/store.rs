//! Store request metrics (`etcd_*`), by operation and resource.

use std::time::Instant;

use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use keelson_machinery::gvk::Name;
use keelson_schema::resources::ResourceInfo;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use super::HasResource;
use crate::storage::StoreError;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CallLabels {
    operation: &'static str,
    group: Name,
    resource: Name,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SizeLabels {
    storage_cluster_id: &'static str,
}

const BUCKETS: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0,
    20.0, 30.0, 45.0, 60.0,
];

/// Calls of the store.
pub struct StoreCalls {
    durations: Family<CallLabels, Histogram>,
    requests: Family<CallLabels, Counter>,
    errors: Family<CallLabels, Counter>,
    size: Family<SizeLabels, Gauge>,
}

impl StoreCalls {
    pub fn new(registry: &Registry) -> Self {
        let calls = Self {
            durations: Family::new_with_constructor(|| histogram(BUCKETS)),
            requests: Family::default(),
            errors: Family::default(),
            size: Family::default(),
        };
        registry.register(
            "etcd_request_duration_seconds",
            "Etcd request latency in seconds for each operation and object type",
            calls.durations.clone(),
        );
        registry.register(
            "etcd_requests",
            "Etcd request counts for each operation and object type",
            calls.requests.clone(),
        );
        registry.register(
            "etcd_request_errors",
            "Etcd failed request counts for each operation and object type",
            calls.errors.clone(),
        );
        registry.register(
            "apiserver_storage_size_bytes",
            "Size of the storage database file physically allocated in bytes",
            calls.size.clone(),
        );
        calls
    }

    /// Makes the call and counts it. `operation`: `get`, `list`, `create`, `update` or `delete`.
    pub async fn observe<T>(
        &self,
        operation: &'static str,
        info: &ResourceInfo,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let start = Instant::now();
        let outcome = call.await;
        let labels = CallLabels {
            operation,
            group: info.group.clone(),
            resource: info.resource.clone(),
        };
        let took = start.elapsed().as_secs_f64();
        self.durations.get_or_create(&labels).observe(took);
        self.requests.get_or_create(&labels).inc();
        if outcome.is_err() {
            self.errors.get_or_create(&labels).inc();
        }
        outcome
    }

    pub(super) fn retain(&self, exists: HasResource<'_>) {
        let keep = |of: &CallLabels| exists(&of.group, &of.resource);
        self.durations.retain(keep);
        self.requests.retain(keep);
        self.errors.retain(keep);
    }

    /// The store's size, as it last said.
    pub fn set_size(&self, bytes: i64) {
        let labels = SizeLabels {
            storage_cluster_id: "etcd-0",
        };
        self.size.get_or_create(&labels).set(bytes);
    }
}
