//! Per-method gRPC metrics, named as in go-grpc-prometheus. Every method and code is exported from startup.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use keelson_base::metrics::Registry;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::histogram::Histogram;
use tonic::Code;

/// How Go names gRPC's codes, by their numbers.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
/// Bounds of the histogram's buckets, in seconds.
const SECONDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

const UNARY: &str = "unary";
const SERVER_STREAM: &str = "server_stream";
const BOTH_STREAM: &str = "bidi_stream";

/// Services with their methods; the first are those of `service::kv::Method`, in its order.
static SERVICES: [(&str, &[&str]); 8] = [
    (
        "etcdserverpb.KV",
        &["Range", "Put", "DeleteRange", "Txn", "Compact"],
    ),
    ("etcdserverpb.Watch", &["Watch"]),
    (
        "etcdserverpb.Lease",
        &[
            "LeaseGrant",
            "LeaseRevoke",
            "LeaseKeepAlive",
            "LeaseTimeToLive",
            "LeaseLeases",
        ],
    ),
    (
        "etcdserverpb.Cluster",
        &[
            "MemberAdd",
            "MemberRemove",
            "MemberUpdate",
            "MemberList",
            "MemberPromote",
        ],
    ),
    (
        "etcdserverpb.Maintenance",
        &[
            "Alarm",
            "Status",
            "Defragment",
            "Hash",
            "HashKV",
            "Snapshot",
            "MoveLeader",
            "Downgrade",
        ],
    ),
    (
        "etcdserverpb.Auth",
        &[
            "AuthEnable",
            "AuthDisable",
            "AuthStatus",
            "Authenticate",
            "UserAdd",
            "UserGet",
            "UserList",
            "UserDelete",
            "UserChangePassword",
            "UserGrantRole",
            "UserRevokeRole",
            "RoleAdd",
            "RoleGet",
            "RoleList",
            "RoleDelete",
            "RoleGrantPermission",
            "RoleRevokePermission",
        ],
    ),
    ("v3lockpb.Lock", &["Lock", "Unlock"]),
    (
        "v3electionpb.Election",
        &["Campaign", "Proclaim", "Leader", "Observe", "Resign"],
    ),
];

/// What streams; all others have one request and one answer.
fn kind(method: &str) -> &'static str {
    match method {
        "Watch" | "LeaseKeepAlive" => BOTH_STREAM,
        "Snapshot" | "Observe" => SERVER_STREAM,
        _ => UNARY,
    }
}

/// The counts of one method.
#[derive(Debug)]
pub struct Method {
    service: &'static str,
    name: &'static str,
    started: AtomicU64,
    handled: [AtomicU64; CODES.len()],
    seconds: Histogram,
}

impl Method {
    /// A call begins: gives the time it does.
    pub fn begin(&self) -> Instant {
        self.started.fetch_add(1, Ordering::Relaxed);
        Instant::now()
    }

    /// A call that began then has ended.
    pub fn end(&self, began: Instant, code: Code) {
        self.handled[code as usize].fetch_add(1, Ordering::Relaxed);
        self.seconds.observe(began.elapsed().as_secs_f64());
    }

    fn labels(&self) -> [(&'static str, &'static str); 3] {
        [
            ("grpc_type", kind(self.name)),
            ("grpc_service", self.service),
            ("grpc_method", self.name),
        ]
    }
}

/// All methods; clones share them.
#[derive(Debug, Clone)]
pub struct Calls(Arc<[Arc<Method>]>);

impl Default for Calls {
    fn default() -> Self {
        let methods = SERVICES.iter().flat_map(|&(service, names)| {
            names.iter().map(move |&name| {
                Arc::new(Method {
                    service,
                    name,
                    started: AtomicU64::new(0),
                    handled: Default::default(),
                    seconds: Histogram::new(SECONDS),
                })
            })
        });
        Self(methods.collect())
    }
}

impl Calls {
    /// The method at its place in the table.
    pub fn at(&self, place: usize) -> &Method {
        &self.0[place]
    }

    /// The method a path names.
    pub fn find(&self, path: &str) -> Option<&Arc<Method>> {
        let (service, name) = path.strip_prefix('/')?.split_once('/')?;
        let mut methods = self.0.iter();
        methods.find(|method| method.name == name && method.service == service)
    }

    /// Has them shown.
    pub fn register(&self, registry: &Registry) {
        registry.register(
            "grpc_server_started",
            "Total number of RPCs started on the server",
            Shown(self.clone(), Column::Started),
        );
        registry.register(
            "grpc_server_handled",
            "Total number of RPCs completed on the server, regardless of success or failure",
            Shown(self.clone(), Column::Handled),
        );
        registry.register(
            "grpc_server_handling_seconds",
            "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server",
            Shown(self.clone(), Column::Seconds),
        );
    }
}

#[derive(Debug, Clone, Copy)]
enum Column {
    Started,
    Handled,
    Seconds,
}

/// One metric of all methods.
#[derive(Debug)]
struct Shown(Calls, Column);

impl EncodeMetric for Shown {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        for method in self.0.0.iter() {
            let labels = method.labels();
            match self.1 {
                Column::Started => {
                    let count = ConstCounter::new(method.started.load(Ordering::Relaxed));
                    count.encode(encoder.encode_family(&labels)?)?;
                }
                Column::Handled => {
                    for (code, count) in CODES.iter().zip(&method.handled) {
                        let [kind, service, name] = labels;
                        let labels = [kind, service, name, ("grpc_code", *code)];
                        let count = ConstCounter::new(count.load(Ordering::Relaxed));
                        count.encode(encoder.encode_family(&labels)?)?;
                    }
                }
                Column::Seconds => method.seconds.encode(encoder.encode_family(&labels)?)?,
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        match self.1 {
            Column::Started | Column::Handled => MetricType::Counter,
            Column::Seconds => MetricType::Histogram,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::gateway::schema::SCHEMA;
    use crate::service::kv;

    #[test]
    fn counts_every_method_and_indexes_kv_methods() {
        let calls = Calls::default();
        for name in SCHEMA.methods() {
            let method = calls.find(&format!("/{name}")).expect(name);
            assert_eq!(kind(method.name) != UNARY, SCHEMA.method(name).streams, "{name}");
        }
        assert_eq!(calls.0.len(), SCHEMA.methods().count());
        for method in &calls.0[..5] {
            let path = format!("/{}/{}", method.service, method.name);
            let place = kv::Method::of(&path).expect("the first are KV's") as usize;
            assert_eq!(calls.at(place).name, method.name);
        }
    }

    #[test]
    fn labels_calls_by_status_code() {
        let (registry, calls) = (Registry::default(), Calls::default());
        calls.register(&registry);
        let put = calls.find("/etcdserverpb.KV/Put").unwrap();
        put.end(put.begin(), Code::Ok);
        put.end(put.begin(), Code::Unavailable);
        put.begin();
        let text = registry.render();
        let put = "grpc_type=\"unary\",grpc_service=\"etcdserverpb.KV\",grpc_method=\"Put\"";
        for line in [
            format!("grpc_server_started_total{{{put}}} 3\n"),
            format!("grpc_server_handled_total{{{put},grpc_code=\"OK\"}} 1\n"),
            format!("grpc_server_handled_total{{{put},grpc_code=\"Unavailable\"}} 1\n"),
            format!("grpc_server_handled_total{{{put},grpc_code=\"Internal\"}} 0\n"),
            format!("grpc_server_handling_seconds_count{{{put}}} 2\n"),
        ] {
            assert!(text.contains(&line), "{line}\n{text}");
        }
    }
}
