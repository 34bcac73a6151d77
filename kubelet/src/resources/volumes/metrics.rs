//! The number of volumes and the duration of mounts and unmounts, under upstream's names.

use crate::resources::activity::{self, ACTIVITY};
use keelson_base::metrics::{Registry, histogram};
use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use std::collections::BTreeMap;
use std::time::Duration;

type Labels = Vec<(&'static str, String)>;

const DESIRED: &str = "desired_state_of_world";
const ACTUAL: &str = "actual_state_of_world";

struct Entry {
    /// The plugin's directory name.
    plugin: &'static str,
    is_mounted: bool,
    wanted_since: std::time::Instant,
}

pub(super) struct Metrics {
    /// By pod uid and volume name.
    volumes: Mutex<BTreeMap<String, BTreeMap<String, Entry>>>,
    counts: Family<Labels, Gauge>,
    durations: Family<Labels, Histogram, fn() -> Histogram>,
}

impl Default for Metrics {
    fn default() -> Self {
        let buckets = || {
            histogram([
                0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0,
            ])
        };
        Metrics {
            volumes: Mutex::default(),
            counts: Family::default(),
            durations: Family::new_with_constructor(buckets),
        }
    }
}

impl Metrics {
    pub fn register(&self, registry: &Registry) {
        registry.register(
            "volume_manager_total_volumes",
            "Volumes that pods want and that are mounted, by plugin",
            self.counts.clone(),
        );
        registry.register(
            "storage_operation_duration_seconds",
            "Duration in seconds of mounts and unmounts, by plugin and result",
            self.durations.clone(),
        );
    }

    /// Counts a volume as wanted. A claim counts once its plugin is known.
    pub fn set_plugin(&self, pod_uid: &str, volume: &str, plugin: &'static str) {
        let mut volumes = self.volumes.lock();
        let own = volumes.entry(pod_uid.into()).or_default();
        own.entry(volume.into()).or_insert_with(|| {
            self.count(plugin, DESIRED).inc();
            Entry {
                plugin,
                is_mounted: false,
                wanted_since: std::time::Instant::now(),
            }
        });
    }

    /// Records an attempt to mount or refresh a volume.
    pub fn mounted(&self, pod_uid: &str, volume: &str, took: Duration, succeeded: bool) {
        let mut volumes = self.volumes.lock();
        let Some(entry) = volumes.get_mut(pod_uid).and_then(|own| own.get_mut(volume)) else {
            return;
        };
        self.observe("volume_mount", entry.plugin, took, succeeded);
        if succeeded && !std::mem::replace(&mut entry.is_mounted, true) {
            self.count(entry.plugin, ACTUAL).inc();
            let labels = [
                ("operation_name", "volume_mount"),
                ("plugin_name", &entry.plugin.replace('~', "/")),
            ];
            activity::time(&ACTIVITY.volume_operations, &labels, entry.wanted_since);
        }
    }

    /// Records an attempt to remove a pod's volumes, which are unmounted together.
    pub fn unmounted(&self, pod_uid: &str, took: Duration, succeeded: bool) {
        let mut volumes = self.volumes.lock();
        for entry in volumes.get(pod_uid).into_iter().flat_map(BTreeMap::values) {
            self.observe("volume_unmount", entry.plugin, took, succeeded);
            if succeeded {
                self.count(entry.plugin, DESIRED).dec();
                self.count(entry.plugin, ACTUAL).dec_by(entry.is_mounted.into());
            }
        }
        if succeeded {
            volumes.remove(pod_uid);
        }
    }

    fn count(&self, plugin: &str, state: &str) -> Gauge {
        let labels = vec![("plugin_name", plugin.replace('~', "/")), ("state", state.into())];
        self.counts.get_or_create(&labels).clone()
    }

    fn observe(&self, operation: &str, plugin: &str, took: Duration, succeeded: bool) {
        let labels = vec![
            ("migrated", "false".into()),
            ("operation_name", operation.into()),
            (
                "status",
                if succeeded { "success" } else { "fail-unknown" }.into(),
            ),
            ("volume_plugin", plugin.replace('~', "/")),
        ];
        self.durations.get_or_create(&labels).observe(took.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_follow_mounts_refreshes_and_failed_unmounts() {
        let metrics = Metrics::default();
        let counts = || [DESIRED, ACTUAL].map(|state| metrics.count("p", state).get());
        for (volume, succeeded) in [("a", true), ("a", true), ("a", false), ("b", false)] {
            metrics.set_plugin("u", volume, "p");
            metrics.mounted("u", volume, Duration::ZERO, succeeded);
        }
        assert_eq!(counts(), [2, 1]);
        metrics.unmounted("u", Duration::ZERO, false);
        assert_eq!(counts(), [2, 1]);
        metrics.unmounted("u", Duration::ZERO, true);
        assert_eq!(counts(), [0, 0]);
    }
}
