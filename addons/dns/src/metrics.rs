//! The series of CoreDNS that dashboards and alerts read. Every label has a fixed set of values.

use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::op::Message;
use hickory_proto::rr::RecordType;
use keelson_base::metrics::{Registry, histogram};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use crate::cache::Kind;

type Label = (&'static str, &'static str);

/// The only server block of kubeadm's Corefile.
const SERVER: Label = ("server", "dns://:53");
const ZONE: Label = ("zone", ".");
const SIZE_BUCKETS: [f64; 14] = [
    0.0, 100.0, 200.0, 300.0, 400.0, 511.0, 1023.0, 2047.0, 4095.0, 8291.0, 16e3, 32e3, 48e3, 64e3,
];

/// One query and its response.
pub(crate) struct Served<'a> {
    /// `None` if it was malformed.
    pub request: Option<&'a Message>,
    pub client: IpAddr,
    pub by_tcp: bool,
    pub request_bytes: usize,
    pub response_bytes: usize,
    pub duration: Duration,
}

pub(crate) struct QueryMetrics {
    requests: Family<[Label; 5], Counter>,
    dnssec_requests: Family<[Label; 2], Counter>,
    durations: Family<[Label; 2], Histogram>,
    request_sizes: Family<[Label; 3], Histogram>,
    response_sizes: Family<[Label; 3], Histogram>,
}

impl QueryMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let metrics = Self {
            requests: Family::default(),
            dnssec_requests: Family::default(),
            durations: Family::new_with_constructor(|| histogram(exponential_buckets(0.00025, 2.0, 16))),
            request_sizes: Family::new_with_constructor(|| histogram(SIZE_BUCKETS)),
            response_sizes: Family::new_with_constructor(|| histogram(SIZE_BUCKETS)),
        };
        registry.register("coredns_dns_requests", "Queries served", metrics.requests.clone());
        registry.register(
            "coredns_dns_do_requests",
            "Queries with the DO bit",
            metrics.dnssec_requests.clone(),
        );
        registry.register(
            "coredns_dns_request_duration_seconds",
            "Time to respond",
            metrics.durations.clone(),
        );
        registry.register(
            "coredns_dns_request_size_bytes",
            "Size of queries",
            metrics.request_sizes.clone(),
        );
        registry.register(
            "coredns_dns_response_size_bytes",
            "Size of responses",
            metrics.response_sizes.clone(),
        );
        metrics
    }

    pub(crate) fn observe(&self, served: &Served<'_>) {
        let proto = ("proto", if served.by_tcp { "tcp" } else { "udp" });
        let family = (
            "family",
            if served.client.to_canonical().is_ipv4() {
                "1"
            } else {
                "2"
            },
        );
        let question = served.request.and_then(|request| request.queries.first());
        let kind = (
            "type",
            question.map_or("other", |question| type_label(question.query_type())),
        );
        self.requests
            .get_or_create(&[SERVER, ZONE, proto, family, kind])
            .inc();
        let edns = served.request.and_then(|request| request.edns.as_ref());
        if edns.is_some_and(|edns| edns.flags().dnssec_ok) {
            self.dnssec_requests.get_or_create(&[SERVER, ZONE]).inc();
        }
        self.durations
            .get_or_create(&[SERVER, ZONE])
            .observe(served.duration.as_secs_f64());
        let labels = [SERVER, ZONE, proto];
        self.request_sizes
            .get_or_create(&labels)
            .observe(served.request_bytes as f64);
        self.response_sizes
            .get_or_create(&labels)
            .observe(served.response_bytes as f64);
    }
}

fn type_label(kind: RecordType) -> &'static str {
    match kind {
        RecordType::A => "A",
        RecordType::AAAA => "AAAA",
        RecordType::ANY => "ANY",
        RecordType::CNAME => "CNAME",
        RecordType::HTTPS => "HTTPS",
        RecordType::MX => "MX",
        RecordType::NS => "NS",
        RecordType::PTR => "PTR",
        RecordType::SOA => "SOA",
        RecordType::SRV => "SRV",
        RecordType::TXT => "TXT",
        _ => "other",
    }
}

/// The cache of forwarded responses.
#[derive(Default)]
pub(crate) struct CacheMetrics {
    requests: Family<[Label; 1], Counter>,
    misses: Family<[Label; 1], Counter>,
    hits: Family<[Label; 2], Counter>,
    entries: Family<[Label; 2], Gauge>,
}

impl CacheMetrics {
    pub(crate) fn register(&self, registry: &Registry) {
        registry.register("coredns_cache_requests", "Cache lookups", self.requests.clone());
        registry.register("coredns_cache_misses", "Cache misses", self.misses.clone());
        registry.register("coredns_cache_hits", "Cache hits", self.hits.clone());
        registry.register("coredns_cache_entries", "Cached responses", self.entries.clone());
        self.set_entries(|_| 0);
    }

    pub(crate) fn count_lookup(&self, found: Option<Kind>) {
        self.requests.get_or_create(&[SERVER]).inc();
        match found {
            Some(kind) => self.hits.get_or_create(&cache_labels(kind)).inc(),
            None => self.misses.get_or_create(&[SERVER]).inc(),
        };
    }

    pub(crate) fn set_entries(&self, count: impl Fn(Kind) -> i64) {
        for kind in [Kind::Success, Kind::Denial] {
            self.entries.get_or_create(&cache_labels(kind)).set(count(kind));
        }
    }
}

fn cache_labels(kind: Kind) -> [Label; 2] {
    match kind {
        Kind::Success => [SERVER, ("type", "success")],
        Kind::Denial => [SERVER, ("type", "denial")],
    }
}

/// Registers the version, and counts the panics of this process from now on.
pub(crate) fn register_process(registry: &Registry) {
    let build = Family::<[Label; 1], Gauge>::default();
    build
        .get_or_create(&[("version", keelson_base::version::FULL)])
        .set(1);
    registry.register("coredns_build_info", "The version of cluster-dns", build);
    let panics: Counter = Counter::default();
    registry.register("coredns_panics", "Panics", panics.clone());
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        panics.inc();
        report(panic);
    }));
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;
    use hickory_proto::rr::Name;

    use super::*;

    #[test]
    fn rare_query_types_share_one_series() {
        let registry = Registry::default();
        let metrics = QueryMetrics::new(&registry);
        for kind in [RecordType::A, RecordType::Unknown(700), RecordType::Unknown(701)] {
            let mut request = Message::query();
            request.add_query(Query::query(Name::root(), kind));
            metrics.observe(&Served {
                request: Some(&request),
                client: [192, 0, 2, 1].into(),
                by_tcp: false,
                request_bytes: 30,
                response_bytes: 50,
                duration: Duration::ZERO,
            });
        }
        let text = registry.render_registered();
        for line in [
            r#"proto="udp",family="1",type="A"} 1"#,
            r#"proto="udp",family="1",type="other"} 2"#,
            r#"coredns_dns_response_size_bytes_count{server="dns://:53",zone=".",proto="udp"} 3"#,
        ] {
            assert!(text.contains(line), "{line}: {text}");
        }
    }
}
