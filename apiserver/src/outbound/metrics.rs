//! `rest_client_*`: the calls to webhooks, token issuers and aggregated servers. Proxied requests are not counted.

use std::collections::HashSet;
use std::sync::LazyLock;
use std::time::Duration;

use http::{Method, StatusCode, Uri};
use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;

/// Further hosts share the label `other`.
const HOSTS_MAX: usize = 256;
const BUCKETS: [f64; 12] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

type Labels<const N: usize> = [(&'static str, String); N];

struct Metrics {
    hosts: Mutex<HashSet<String>>,
    requests: Family<Labels<3>, Counter>,
    durations: Family<Labels<2>, Histogram>,
}

/// One set per process, because clients are made in many places.
static METRICS: LazyLock<Metrics> = LazyLock::new(|| Metrics {
    hosts: Mutex::default(),
    requests: Family::default(),
    durations: Family::new_with_constructor(|| histogram(BUCKETS)),
});

pub(crate) fn register(registry: &Registry) {
    registry.register(
        "rest_client_requests",
        "Calls to other servers, by status code, host and method",
        METRICS.requests.clone(),
    );
    registry.register(
        "rest_client_request_duration_seconds",
        "Duration in seconds of calls to other servers, by host and verb",
        METRICS.durations.clone(),
    );
}

/// Records a call. It has no status if it failed. `host` names the Service if the URI has the address of an endpoint.
pub(super) fn record(
    method: &Method,
    uri: &Uri,
    host: Option<&str>,
    status: Option<StatusCode>,
    took: Duration,
) {
    // The authority may begin with credentials.
    let authority = uri
        .authority()
        .and_then(|authority| authority.as_str().rsplit('@').next());
    let host = bounded(host.or(authority).unwrap_or_default());
    // A proxied request may have any method.
    let method = match method.as_str() {
        known @ ("GET" | "HEAD" | "POST" | "PUT" | "PATCH" | "DELETE" | "OPTIONS" | "CONNECT") => known,
        _ => "other",
    };
    let labels = [("host", host.clone()), ("verb", method.to_owned())];
    METRICS
        .durations
        .get_or_create(&labels)
        .observe(took.as_secs_f64());
    let code = status.map_or_else(|| "<error>".to_owned(), |status| status.as_u16().to_string());
    let labels = [("code", code), ("host", host), ("method", method.to_owned())];
    METRICS.requests.get_or_create(&labels).inc();
}

fn bounded(host: &str) -> String {
    let mut hosts = METRICS.hosts.lock();
    if hosts.len() < HOSTS_MAX {
        hosts.insert(host.to_owned());
    }
    hosts.get(host).map_or("other", String::as_str).to_owned()
}
