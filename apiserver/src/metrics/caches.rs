//! Watch cache metrics.

use keelson_base::metrics::Registry;
use keelson_base::series::Family;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

use super::{GroupResourceLabels, HasResource};
use crate::cache::resource::Figures;

/// Figures of all caches, by resource.
#[derive(Default)]
pub struct Caches {
    received: Family<GroupResourceLabels, Counter>,
    initializations: Family<GroupResourceLabels, Counter>,
    terminated: Family<GroupResourceLabels, Counter>,
    revisions: Family<GroupResourceLabels, Gauge>,
}

impl Caches {
    pub fn new(registry: &Registry) -> Self {
        let caches = Self::default();
        registry.register(
            "apiserver_watch_cache_events_received",
            "Counter of events received in watch cache broken by resource type.",
            caches.received.clone(),
        );
        registry.register(
            "apiserver_watch_cache_initializations",
            "Counter of watch cache initializations broken by resource type.",
            caches.initializations.clone(),
        );
        registry.register(
            "apiserver_terminated_watchers",
            "Counter of watchers closed due to unresponsiveness broken by resource type.",
            caches.terminated.clone(),
        );
        registry.register(
            "apiserver_watch_cache_resource_version",
            "Current resource version of watch cache broken by resource type.",
            caches.revisions.clone(),
        );
        caches
    }

    pub(super) fn retain(&self, exists: HasResource<'_>) {
        let keep = |of: &GroupResourceLabels| exists(&of.group, &of.resource);
        for family in [&self.received, &self.initializations, &self.terminated] {
            family.retain(keep);
        }
        self.revisions.retain(keep);
    }

    /// What one cache counted since it was last asked.
    pub(super) fn add(&self, of: &GroupResourceLabels, figures: &Figures) {
        for (family, count) in [
            (&self.received, figures.received),
            (&self.initializations, figures.initializations),
            (&self.terminated, figures.terminated),
        ] {
            family.get_or_create(of).inc_by(count);
        }
        self.revisions.get_or_create(of).set(figures.revision);
    }
}
