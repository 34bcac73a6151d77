//! A metric family with a bounded number of series.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::RwLock;
use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::{MetricType, TypedMetric};

/// Enough for ten combinations of verb and status on each of a thousand resources.
const SERIES_MAX: usize = 10_000;

/// Metrics by label set; clones share them. Once it is full, new label sets share the series `{overflow="true"}`.
#[derive(Clone, Debug)]
pub struct Family<S, M> {
    series: Arc<RwLock<Series<S, M>>>,
    constructor: fn() -> M,
}

#[derive(Debug)]
struct Series<S, M> {
    labeled: HashMap<S, M>,
    overflow: Option<M>,
}

impl<S: Clone + Hash + Eq, M: Clone> Family<S, M> {
    /// An empty family whose metrics come from `constructor`.
    pub fn new_with_constructor(constructor: fn() -> M) -> Self {
        let series = Series {
            labeled: HashMap::new(),
            overflow: None,
        };
        Self {
            series: Arc::new(RwLock::new(series)),
            constructor,
        }
    }

    /// A handle to the metric of a label set.
    pub fn get_or_create(&self, labels: &S) -> M {
        if let Some(metric) = self.series.read().labeled.get(labels) {
            return metric.clone();
        }
        let mut series = self.series.write();
        if series.labeled.len() >= SERIES_MAX && !series.labeled.contains_key(labels) {
            return series.overflow.get_or_insert_with(self.constructor).clone();
        }
        series
            .labeled
            .entry(labels.clone())
            .or_insert_with(self.constructor)
            .clone()
    }

    /// Removes one series.
    pub fn remove(&self, labels: &S) {
        self.series.write().labeled.remove(labels);
    }

    /// Removes the series whose labels `keep` does not accept.
    pub fn retain(&self, keep: impl Fn(&S) -> bool) {
        self.series.write().labeled.retain(|labels, _| keep(labels));
    }
}

impl<S: Clone + Hash + Eq, M: Clone + Default> Default for Family<S, M> {
    fn default() -> Self {
        Self::new_with_constructor(M::default)
    }
}

impl<S: EncodeLabelSet, M: EncodeMetric + TypedMetric> EncodeMetric for Family<S, M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        let series = self.series.read();
        for (labels, metric) in &series.labeled {
            metric.encode(encoder.encode_family(labels)?)?;
        }
        match &series.overflow {
            Some(metric) => metric.encode(encoder.encode_family(&[("overflow", "true")])?),
            None => Ok(()),
        }
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }

    fn is_empty(&self) -> bool {
        let series = self.series.read();
        series.labeled.is_empty() && series.overflow.is_none()
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::counter::Counter;

    use super::*;
    use crate::metrics::Registry;

    #[test]
    fn full_family_counts_new_label_sets_together() {
        let (registry, family) = (Registry::default(), Family::<_, Counter>::default());
        registry.register("calls", "Calls", family.clone());
        for id in (0..SERIES_MAX + 7).chain([0]) {
            family.get_or_create(&[("id", id)]).inc();
        }
        let text = registry.render_registered();
        assert_eq!(text.matches("calls_total{").count(), SERIES_MAX + 1);
        assert!(text.contains("{overflow=\"true\"} 7\n") && text.contains("{id=\"0\"} 2\n"));
    }
}
