//! Which aggregated API servers are not available, by upstream's names.

use keelson_base::metrics::Registry;
use keelson_base::series::Family;
use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::{MetricType, TypedMetric};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct NameLabels {
    name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabels {
    name: String,
    reason: &'static str,
}

/// Availability of APIServices that other servers answer for.
pub struct Aggregated {
    unavailable: Family<NameLabels, Gauge>,
    turned: Family<ReasonLabels, Total>,
}

/// A counter that is registered with its `_total`. Without, it would share the gauge's name, which parsers refuse.
#[derive(Clone, Debug, Default)]
struct Total(Gauge);

impl TypedMetric for Total {
    const TYPE: MetricType = MetricType::Counter;
}

impl EncodeMetric for Total {
    fn encode(&self, encoder: MetricEncoder<'_>) -> std::fmt::Result {
        self.0.encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

impl Aggregated {
    pub fn new(registry: &Registry) -> Self {
        let aggregated = Self {
            unavailable: Family::default(),
            turned: Family::default(),
        };
        registry.register(
            "aggregator_unavailable_apiservice",
            "Gauge of APIServices which are marked as unavailable broken down by APIService name",
            aggregated.unavailable.clone(),
        );
        registry.register(
            "aggregator_unavailable_apiservice_total",
            "Counter of APIServices which are marked as unavailable broken down by APIService name and reason",
            aggregated.turned.clone(),
        );
        aggregated
    }

    /// One was looked at.
    pub fn judged(&self, name: &str, is_available: bool) {
        let name = name.to_owned();
        self.unavailable
            .get_or_create(&NameLabels { name })
            .set(i64::from(!is_available));
    }

    /// One that was available no longer is.
    pub fn turned(&self, name: &str, reason: &'static str) {
        let name = name.to_owned();
        self.turned.get_or_create(&ReasonLabels { name, reason }).0.inc();
    }

    /// One is none any more.
    pub fn forget(&self, name: &str) {
        let name = name.to_owned();
        self.unavailable.remove(&NameLabels { name });
    }
}
