//! Calls to authorization webhooks, and their match conditions.

use std::time::Duration;

use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;

type Labels = [(&'static str, String); 2];

const CALL_BUCKETS_S: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const CONDITION_BUCKETS_S: [f64; 7] = [0.001, 0.005, 0.01, 0.025, 0.1, 0.2, 0.25];

/// Clones share their series.
#[derive(Clone)]
pub(crate) struct AuthorizationWebhooks {
    calls: Family<Labels, Counter>,
    call_durations: Family<Labels, Histogram>,
    failed_open: Family<Labels, Counter>,
    condition_durations: Family<Labels, Histogram>,
    condition_errors: Family<Labels, Counter>,
    exclusions: Family<Labels, Counter>,
}

impl AuthorizationWebhooks {
    pub fn new(registry: &Registry) -> Self {
        let metrics = Self {
            calls: Family::default(),
            call_durations: Family::new_with_constructor(|| histogram(CALL_BUCKETS_S)),
            failed_open: Family::default(),
            condition_durations: Family::new_with_constructor(|| histogram(CONDITION_BUCKETS_S)),
            condition_errors: Family::default(),
            exclusions: Family::default(),
        };
        registry.register(
            "apiserver_authorization_webhook_evaluations",
            "Calls to authorization webhooks by result",
            metrics.calls.clone(),
        );
        registry.register(
            "apiserver_authorization_webhook_duration_seconds",
            "Duration of calls to authorization webhooks, with their retries",
            metrics.call_durations.clone(),
        );
        registry.register(
            "apiserver_authorization_webhook_evaluations_fail_open",
            "Failed calls that left the decision to later authorizers",
            metrics.failed_open.clone(),
        );
        registry.register(
            "apiserver_authorization_match_condition_evaluation_seconds",
            "Time spent evaluating a webhook's match conditions",
            metrics.condition_durations.clone(),
        );
        registry.register(
            "apiserver_authorization_match_condition_evaluation_errors",
            "Requests for which a webhook's match conditions failed to evaluate",
            metrics.condition_errors.clone(),
        );
        registry.register(
            "apiserver_authorization_match_condition_exclusions",
            "Requests that match conditions kept from a webhook",
            metrics.exclusions.clone(),
        );
        metrics
    }

    /// Records an evaluation of match conditions. `matched` is `None` if it failed.
    pub fn evaluated(&self, name: &str, matched: Option<bool>, took: Duration) {
        let labels = [("name", name.to_owned()), ("type", "Webhook".to_owned())];
        self.condition_durations
            .get_or_create(&labels)
            .observe(took.as_secs_f64());
        let counters = match matched {
            Some(true) => return,
            Some(false) => &self.exclusions,
            None => &self.condition_errors,
        };
        counters.get_or_create(&labels).inc();
    }

    /// `result` is `success`, `timeout` or `error`.
    pub fn called(&self, name: &str, result: &str, has_failed_open: bool, took: Duration) {
        let labels = [("name", name.to_owned()), ("result", result.to_owned())];
        self.calls.get_or_create(&labels).inc();
        self.call_durations
            .get_or_create(&labels)
            .observe(took.as_secs_f64());
        if has_failed_open {
            self.failed_open.get_or_create(&labels).inc();
        }
    }
}
