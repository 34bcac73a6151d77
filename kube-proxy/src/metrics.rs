//! The duration of syncs, and the time from a change of a pod or Service until its rules are in the kernel.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use keelson_base::metrics::{Registry, histogram};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family as Series;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use crate::model::{Family, ServiceName};

type Durations = Series<[(&'static str, &'static str); 1], Histogram, fn() -> Histogram>;

/// The family of an EndpointSlice, and the time of the change that caused its present version.
pub(crate) type Trigger = (Family, Timestamp);

pub(crate) struct Metrics {
    syncs: Durations,
    programming: Durations,
    pub failures: Counter,
    started: Timestamp,
    /// By slice: the last trigger, and whether it has been counted.
    triggers: BTreeMap<(ServiceName, String), (Trigger, bool)>,
}

impl Metrics {
    pub fn new(registry: &Registry, started: Timestamp) -> Self {
        let metrics = Self {
            syncs: Durations::new_with_constructor(|| histogram(exponential_buckets(0.001, 2.0, 15))),
            programming: Durations::new_with_constructor(programming_buckets),
            failures: Counter::default(),
            started,
            triggers: BTreeMap::new(),
        };
        registry.register(
            "kubeproxy_sync_proxy_rules_duration_seconds",
            "SyncProxyRules latency in seconds",
            metrics.syncs.clone(),
        );
        registry.register(
            "kubeproxy_network_programming_duration_seconds",
            "Seconds from a change of a pod or Service until its rules are written",
            metrics.programming.clone(),
        );
        registry.register(
            "kubeproxy_sync_proxy_rules_nftables_sync_failures",
            "Cumulative proxy nftables sync failures",
            metrics.failures.clone(),
        );
        metrics
    }

    /// Notes a slice's trigger. Changes from before the start of the process do not count.
    pub fn slice_changed(&mut self, service: &ServiceName, slice: &str, trigger: Option<Trigger>) {
        let key = (service.clone(), slice.to_owned());
        match trigger.filter(|(_, time)| *time > self.started) {
            Some(trigger) if self.triggers.get(&key).is_some_and(|(old, _)| *old == trigger) => {}
            Some(trigger) => _ = self.triggers.insert(key, (trigger, false)),
            None => _ = self.triggers.remove(&key),
        }
    }

    /// Records a successful sync, which covers all `families` at once.
    pub fn synced(&mut self, families: impl Iterator<Item = Family>, took: Duration, now: Timestamp) {
        for family in families {
            self.syncs
                .get_or_create(&label(family))
                .observe(took.as_secs_f64());
            // The dashboard lists the instances that have this series.
            drop(self.programming.get_or_create(&label(family)));
        }
        for ((family, time), is_counted) in self.triggers.values_mut() {
            if !std::mem::replace(is_counted, true) {
                let latency = now.duration_since(*time).as_secs_f64().max(0.0);
                self.programming.get_or_create(&label(*family)).observe(latency);
            }
        }
    }
}

fn label(family: Family) -> [(&'static str, &'static str); 1] {
    [("ip_family", if family == Family::V4 { "IPv4" } else { "IPv6" })]
}

fn programming_buckets() -> Histogram {
    let seconds = (1..60).chain((60..120).step_by(5)).chain((120..=300).step_by(30));
    histogram([0.25, 0.5].into_iter().chain(seconds.map(f64::from)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_each_change_after_the_start_once() {
        let (registry, at) = (Registry::default(), |second| {
            Timestamp::from_second(second).unwrap()
        });
        let mut metrics = Metrics::new(&registry, at(100));
        let service = ServiceName {
            namespace: "a".into(),
            name: "b".into(),
        };
        for (changed, synced) in [(99, 101), (102, 105), (102, 200)] {
            metrics.slice_changed(&service, "s", Some((Family::V4, at(changed))));
            metrics.synced([Family::V4].into_iter(), Duration::ZERO, at(synced));
        }
        let text = registry.render_registered();
        assert!(
            text.contains("programming_duration_seconds_sum{ip_family=\"IPv4\"} 3.0\n"),
            "{text}"
        );
    }
}
