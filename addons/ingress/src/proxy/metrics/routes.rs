//! Responses and latency by Ingress or route. Labels come from objects' names, never from requests.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use http::StatusCode;
use keelson_base::metrics::Registry;
use parking_lot::RwLock;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;

use crate::limits::{MEASURED_ROUTES_MAX, ROUTE_METRICS_IDLE_TIMEOUT, namespace};
use crate::routing::Route;

pub const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
const BUCKETS_S: [f64; 10] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];

/// The position in `CLASSES`.
pub fn class(status: StatusCode) -> usize {
    usize::from(status.as_u16() / 100).min(5) - 1
}

#[derive(Debug)]
struct Series {
    responses: [Counter; 5],
    latency: Histogram,
}

impl Series {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            responses: Default::default(),
            latency: Histogram::new(BUCKETS_S),
        })
    }

    fn record(&self, status: StatusCode, latency: Duration) {
        self.responses[class(status)].inc();
        self.latency.observe(latency.as_secs_f64());
    }
}

#[derive(Debug)]
struct Entry {
    name: String,
    kind: &'static str,
    series: Arc<Series>,
    /// The number of responses at the last scrape, and when that last changed.
    scraped: (u64, Instant),
}

#[derive(Debug, Default)]
struct Table {
    /// Sorted by name and kind.
    namespaces: BTreeMap<String, Vec<Entry>>,
    len: usize,
    /// For all routes beyond the limits.
    others: OnceLock<Arc<Series>>,
}

impl Table {
    /// The route's series, or else the position for a new one.
    fn find(&self, namespace: &str, name: &str, kind: &str) -> Result<&Series, usize> {
        let entries = self.namespaces.get(namespace).map_or(&[][..], Vec::as_slice);
        let is_full = self.len >= MEASURED_ROUTES_MAX || entries.len() >= namespace::MEASURED_ROUTES;
        match entries.binary_search_by(|entry| (entry.name.as_str(), entry.kind).cmp(&(name, kind))) {
            Ok(position) => Ok(&entries[position].series),
            Err(_) if is_full => Ok(self.others.get_or_init(Series::new)),
            Err(position) => Err(position),
        }
    }

    fn remove_idle(&mut self, now: Instant) {
        self.namespaces.retain(|_, entries| {
            entries.retain_mut(|entry| {
                let total = entry.series.responses.iter().map(Counter::get).sum();
                if total != entry.scraped.0 {
                    entry.scraped = (total, now);
                }
                now < entry.scraped.1 + ROUTE_METRICS_IDLE_TIMEOUT
            });
            !entries.is_empty()
        });
        self.len = self.namespaces.values().map(Vec::len).sum();
    }

    /// A copy with the labels, so that requests do not wait while a scrape is encoded.
    fn snapshot(&self) -> Vec<([String; 3], Arc<Series>)> {
        let mut all = Vec::from_iter(
            self.others
                .get()
                .map(|series| (Default::default(), series.clone())),
        );
        for (namespace, entries) in &self.namespaces {
            let copy = |entry: &Entry| {
                (
                    [namespace.clone(), entry.kind.into(), entry.name.clone()],
                    entry.series.clone(),
                )
            };
            all.extend(entries.iter().map(copy));
        }
        all
    }
}

pub struct Routes(Arc<RwLock<Table>>);

impl Routes {
    pub fn new(registry: &Registry) -> Self {
        let table = Arc::<RwLock<Table>>::default();
        registry.register(
            "keelson_ingress_route_requests",
            "Responses by route and status class",
            View(table.clone(), MetricType::Counter),
        );
        registry.register(
            "keelson_ingress_route_request_duration_seconds",
            "Time from the head of a request to the head of its response",
            View(table.clone(), MetricType::Histogram),
        );
        Self(table)
    }

    pub fn record(&self, route: &Route, status: StatusCode, latency: Duration) {
        let (namespace, name, kind) = (route.namespace(), route.name(), route.kind());
        if let Ok(series) = self.0.read().find(namespace, name, kind) {
            return series.record(status, latency);
        }
        let mut table = self.0.write();
        match table.find(namespace, name, kind) {
            Ok(series) => series.record(status, latency),
            Err(position) => {
                let entry = Entry {
                    name: name.into(),
                    kind,
                    series: Series::new(),
                    scraped: (0, Instant::now()),
                };
                entry.series.record(status, latency);
                table
                    .namespaces
                    .entry(namespace.into())
                    .or_default()
                    .insert(position, entry);
                table.len += 1;
            }
        }
    }
}

/// The counters or the histograms of a table.
#[derive(Debug)]
struct View(Arc<RwLock<Table>>, MetricType);

impl EncodeMetric for View {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        self.0.write().remove_idle(Instant::now());
        let all = self.0.read().snapshot();
        for ([namespace, kind, name], series) in &all {
            let labels = [("namespace", namespace.as_str()), ("kind", kind), ("route", name)];
            if matches!(self.1, MetricType::Histogram) {
                series.latency.encode(encoder.encode_family(&labels)?)?;
                continue;
            }
            for (class, counter) in CLASSES.into_iter().zip(&series.responses) {
                counter.encode(encoder.encode_family(&[&labels[..], &[("code", class)]].concat())?)?;
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        self.1
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::networking::v1::Ingress;

    use super::*;

    fn request(routes: &Routes, namespace: usize, name: usize) {
        let mut ingress = Ingress::default();
        ingress.metadata.namespace = Some(namespace.to_string());
        ingress.metadata.name = Some(name.to_string());
        routes.record(
            &Route::new(Arc::new(ingress), Arc::default()),
            StatusCode::OK,
            Duration::ZERO,
        );
    }

    #[test]
    fn routes_beyond_the_limits_share_a_series_until_others_are_idle() {
        let registry = Registry::default();
        let routes = Routes::new(&registry);
        (0..namespace::MEASURED_ROUTES + 7).for_each(|name| request(&routes, 0, name));
        assert!(
            registry
                .render()
                .contains("{namespace=\"\",kind=\"\",route=\"\",code=\"2xx\"} 7\n")
        );
        (0..MEASURED_ROUTES_MAX).for_each(|namespace| request(&routes, namespace, 0));
        assert_eq!(
            registry.render().matches("_count{").count(),
            MEASURED_ROUTES_MAX + 1
        );
        request(&routes, 0, 0);
        routes
            .0
            .write()
            .remove_idle(Instant::now() + ROUTE_METRICS_IDLE_TIMEOUT);
        request(&routes, 0, 9999);
        let names = routes.0.read().snapshot().into_iter().map(|([.., name], _)| name);
        assert_eq!(Vec::from_iter(names), ["", "0", "9999"]);
    }
}
