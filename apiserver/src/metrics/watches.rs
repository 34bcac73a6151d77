//! Counts and sizes of watch events.

use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use keelson_machinery::gvk::Name;
use keelson_schema::resources::ResourceInfo;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::HasResource;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    group: Name,
    version: Name,
    resource: Name,
}

/// Events of all watches.
pub struct Watches {
    events: Family<Labels, Counter>,
    sizes: Family<Labels, Histogram>,
}

/// Events of the watches of one resource; made once for each watch, so that an event costs no look-up.
#[derive(Clone, Debug)]
pub struct WatchEvents {
    events: Counter,
    sizes: Histogram,
}

impl Watches {
    pub fn new(registry: &Registry) -> Self {
        let watches = Self {
            events: Family::default(),
            sizes: Family::new_with_constructor(|| histogram(exponential_buckets(1024.0, 2.0, 8))),
        };
        registry.register(
            "apiserver_watch_events",
            "Number of events sent in watch clients",
            watches.events.clone(),
        );
        registry.register(
            "apiserver_watch_events_sizes",
            "Watch event size distribution in bytes",
            watches.sizes.clone(),
        );
        watches
    }

    pub(super) fn retain(&self, exists: HasResource<'_>) {
        let keep = |of: &Labels| exists(&of.group, &of.resource);
        self.events.retain(keep);
        self.sizes.retain(keep);
    }

    pub fn of(&self, info: &ResourceInfo) -> WatchEvents {
        let labels = Labels {
            group: info.group.clone(),
            version: info.version.clone(),
            resource: info.resource.clone(),
        };
        WatchEvents {
            events: self.events.get_or_create(&labels),
            sizes: self.sizes.get_or_create(&labels),
        }
    }
}

impl WatchEvents {
    /// An event of this many bytes is on its way.
    pub fn sent(&self, bytes: usize) {
        self.events.inc();
        self.sizes.observe(bytes as f64);
    }
}
