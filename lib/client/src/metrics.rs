//! The metrics that all client components have: `kubernetes_build_info`, `rest_client_*` and `leader_election_*`.
//!
//! One set per process: a component's clients and elections are made in many places, and talk to one server.

use std::sync::LazyLock;
use std::time::Duration;

use http::Method;
use keelson_base::metrics::{Registry, histogram};
use keelson_base::version;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    code: String,
    method: String,
    host: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DurationLabels {
    verb: String,
    host: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LeaseLabels {
    name: String,
}

const BUCKETS: [f64; 12] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

struct Metrics {
    requests: Family<RequestLabels, Counter>,
    durations: Family<DurationLabels, Histogram, fn() -> Histogram>,
    leads: Family<LeaseLabels, Gauge>,
}

static METRICS: LazyLock<Metrics> = LazyLock::new(|| Metrics {
    requests: Family::default(),
    durations: Family::new_with_constructor(|| histogram(BUCKETS)),
    leads: Family::default(),
});

fn build_info() -> Family<[(&'static str, &'static str); 9], Gauge> {
    let mut numbers = version::KUBERNETES.trim_start_matches('v').split('.');
    let platform = if cfg!(target_arch = "aarch64") {
        "linux/arm64"
    } else {
        "linux/amd64"
    };
    let labels = [
        ("major", numbers.next().unwrap_or_default()),
        ("minor", numbers.next().unwrap_or_default()),
        ("git_version", version::FULL),
        (
            "git_commit",
            option_env!("KEELSON_GIT_COMMIT").unwrap_or_default(),
        ),
        (
            "git_tree_state",
            option_env!("KEELSON_GIT_TREE_STATE").unwrap_or_default(),
        ),
        (
            "build_date",
            option_env!("KEELSON_BUILD_DATE").unwrap_or("1970-01-01T00:00:00Z"),
        ),
        ("go_version", ""),
        ("compiler", "rustc"),
        ("platform", platform),
    ];
    let info = Family::<_, Gauge>::default();
    info.get_or_create(&labels).set(1);
    info
}

/// Adds these metrics to `registry`.
pub fn register(registry: &Registry) {
    registry.register(
        "kubernetes_build_info",
        "Always 1; the labels describe the build",
        build_info(),
    );
    registry.register(
        "rest_client_requests",
        "Number of HTTP requests, partitioned by status code, method, and host",
        METRICS.requests.clone(),
    );
    registry.register(
        "rest_client_request_duration_seconds",
        "Request latency in seconds. Broken down by verb, and host",
        METRICS.durations.clone(),
    );
    registry.register(
        "leader_election_master_status",
        "Gauge of if the reporting system is master of the relevant lease, 0 indicates backup, 1 indicates master",
        METRICS.leads.clone(),
    );
}

/// A request was answered, or, without a code, failed to be; as long as its head took to come.
pub(crate) fn answered(method: &Method, host: &str, code: Option<u16>, took: Duration) {
    let labels = DurationLabels {
        verb: method.to_string(),
        host: host.to_owned(),
    };
    METRICS
        .durations
        .get_or_create(&labels)
        .observe(took.as_secs_f64());
    let labels = RequestLabels {
        code: code.map_or_else(|| "<error>".to_owned(), |code| code.to_string()),
        method: labels.verb,
        host: labels.host,
    };
    METRICS.requests.get_or_create(&labels).inc();
}

/// Whether this process holds the lease.
pub(crate) fn leads(lease: &str, leads: bool) {
    let labels = LeaseLabels {
        name: lease.to_owned(),
    };
    METRICS.leads.get_or_create(&labels).set(i64::from(leads));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_leases_are_shown_under_upstreams_names() {
        let registry = Registry::default();
        register(&registry);
        answered(&Method::GET, "h:1", Some(200), Duration::from_millis(30));
        answered(&Method::GET, "h:1", None, Duration::from_millis(30));
        leads("l", true);
        let text = registry.render();
        for line in [
            "rest_client_requests_total{code=\"200\",method=\"GET\",host=\"h:1\"} 1\n",
            "rest_client_requests_total{code=\"<error>\",method=\"GET\",host=\"h:1\"} 1\n",
            "rest_client_request_duration_seconds_bucket{le=\"0.1\",verb=\"GET\",host=\"h:1\"} 2\n",
            "leader_election_master_status{name=\"l\"} 1\n",
        ] {
            assert!(text.contains(line), "{line}\n{text}");
        }
        leads("l", false);
        assert!(
            registry
                .render()
                .contains("leader_election_master_status{name=\"l\"} 0\n")
        );
    }
}
