//! Count and duration of authentication attempts.

use std::time::Duration;

use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    result: &'static str,
}

/// Attempts to authenticate.
pub struct Authentication {
    /// A counter whose upstream name does not end as counters' names must; only gauges may be called so.
    attempts: Family<Labels, Gauge>,
    durations: Family<Labels, Histogram>,
}

impl Authentication {
    pub fn new(registry: &Registry) -> Self {
        let authentication = Self {
            attempts: Family::default(),
            durations: Family::new_with_constructor(|| histogram(exponential_buckets(0.001, 2.0, 15))),
        };
        registry.register(
            "authentication_attempts",
            "Counter of authenticated attempts.",
            authentication.attempts.clone(),
        );
        registry.register(
            "authentication_duration_seconds",
            "Authentication duration in seconds broken out by result.",
            authentication.durations.clone(),
        );
        authentication
    }

    /// One attempt: `Ok(None)` said nothing, or nothing that anybody knows.
    pub fn attempted<T, E>(&self, outcome: &Result<Option<T>, E>, took: Duration) {
        let result = match outcome {
            Ok(Some(_)) => "success",
            Ok(None) => "failure",
            Err(_) => "error",
        };
        self.attempts.get_or_create(&Labels { result }).inc();
        let duration = self.durations.get_or_create(&Labels { result });
        duration.observe(took.as_secs_f64());
    }
}
