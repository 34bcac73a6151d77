//! The `workqueue_*` series of the server's own controllers. Each handles all waiting changes in one pass.

use std::time::Duration;

use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

type Labels = [(&'static str, String); 1];
type Durations = Family<Labels, Histogram>;

pub(crate) struct Controllers {
    adds: Family<Labels, Counter>,
    depth: Family<Labels, Gauge>,
    waits: Durations,
    work: Durations,
}

impl Controllers {
    pub fn new(registry: &Registry) -> Self {
        let durations = || Durations::new_with_constructor(|| histogram(exponential_buckets(1e-8, 10.0, 10)));
        let metrics = Self {
            adds: Family::default(),
            depth: Family::default(),
            waits: durations(),
            work: durations(),
        };
        registry.register(
            "workqueue_adds",
            "Changes that a controller received",
            metrics.adds.clone(),
        );
        registry.register(
            "workqueue_depth",
            "Changes that waited when a controller's last pass ended",
            metrics.depth.clone(),
        );
        registry.register(
            "workqueue_queue_duration_seconds",
            "Upper bound of the seconds that changes waited for a pass",
            metrics.waits.clone(),
        );
        registry.register(
            "workqueue_work_duration_seconds",
            "Duration in seconds of a controller's passes",
            metrics.work.clone(),
        );
        metrics
    }

    /// Records a pass, during which `waiting` changes arrived.
    pub fn passed(&self, controller: &str, took: Duration, waiting: usize) {
        let labels = [("name", controller.to_owned())];
        self.work.get_or_create(&labels).observe(took.as_secs_f64());
        let waited = if waiting > 0 { took } else { Duration::ZERO };
        self.waits.get_or_create(&labels).observe(waited.as_secs_f64());
        self.depth
            .get_or_create(&labels)
            .set(waiting.try_into().unwrap_or(i64::MAX));
    }

    pub fn received(&self, controller: &str, changes: u64) {
        self.adds
            .get_or_create(&[("name", controller.to_owned())])
            .inc_by(changes);
    }
}
