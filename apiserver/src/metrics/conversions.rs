//! Metrics of conversion webhooks.

use std::time::Duration;

use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use keelson_machinery::gvk::Name;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct VersionLabels {
    crd_name: String,
    from_version: Name,
    succeeded: &'static str,
    to_version: Name,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabels {
    failure_type: String,
    result: &'static str,
}

/// How asking one conversion webhook went.
pub struct Conversion<'a> {
    pub definition: &'a str,
    pub from: Name,
    pub to: Name,
    /// What kept it from converting.
    pub failure: Option<&'static str>,
    pub took: Duration,
}

/// Conversions by webhook.
pub struct Conversions {
    by_version: Family<VersionLabels, Histogram>,
    durations: Family<ResultLabels, Histogram>,
    requests: Family<ResultLabels, Counter>,
}

/// From 5 ms to a minute, as upstream.
const BUCKETS: [f64; 15] = [
    0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 45.0, 60.0,
];

impl Conversions {
    pub fn new(registry: &Registry) -> Self {
        let conversions = Self {
            by_version: Family::new_with_constructor(|| histogram(exponential_buckets(0.001, 2.0, 15))),
            durations: Family::new_with_constructor(|| histogram(BUCKETS)),
            requests: Family::default(),
        };
        registry.register(
            "apiserver_crd_conversion_webhook_duration_seconds",
            "CRD webhook conversion duration in seconds",
            conversions.by_version.clone(),
        );
        registry.register(
            "apiserver_conversion_webhook_duration_seconds",
            "Conversion webhook request latency",
            conversions.durations.clone(),
        );
        registry.register(
            "apiserver_conversion_webhook_request",
            "Counter for conversion webhook requests with success/failure and failure error type",
            conversions.requests.clone(),
        );
        conversions
    }

    /// `exists` takes the name of a CRD.
    pub(super) fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.by_version.retain(|of| exists(&of.crd_name));
    }

    /// A webhook was asked.
    pub fn asked(&self, conversion: Conversion<'_>) {
        let took = conversion.took.as_secs_f64();
        let succeeded = conversion.failure.is_none();
        let labels = ResultLabels {
            failure_type: conversion
                .failure
                .map_or_else(String::new, |kind| format!("conversion_webhook_{kind}_failure")),
            result: if succeeded { "success" } else { "failure" },
        };
        self.requests.get_or_create(&labels).inc();
        self.durations.get_or_create(&labels).observe(took);
        let labels = VersionLabels {
            crd_name: conversion.definition.to_owned(),
            from_version: conversion.from,
            succeeded: if succeeded { "true" } else { "false" },
            to_version: conversion.to,
        };
        self.by_version.get_or_create(&labels).observe(took);
    }
}
