//! Unimplemented etcd flags: ignored with a warning, or refused.

use keelson_base::settings::{Flag, valued};

const TRACING: &str = "tracing is not implemented";
const PROXY: &str = "proxy mode is not implemented";
const DISCOVERY: &str = "member discovery is not implemented";
const V2: &str = "the v2 API is not served";
const ENGINE: &str = "it tunes etcd's storage engine";
const RETENTION: &str = "the retention of log files and snapshots is fixed";
const HASH: &str = "use --corrupt-check-time";
const COMPACTION: &str = "the pace of compaction is fixed";
const LEASES: &str = "lease checkpoints are not configurable";
const LOGS: &str = "only the level, format and outputs of logs are configurable";
const SOCKETS: &str = "socket options are fixed";
const DOWNGRADE: &str = "etcd's downgrade protocol is not implemented";
const TIMING: &str = "this timing is fixed";
const CLIENT: &str = "a member does not connect to its own client port";
const LIST: &str = "remove it and list the members in --initial-cluster";

/// Known, so that an existing unit or manifest works unchanged.
pub const UNIMPLEMENTED: &[Flag] = &[
    valued("backend-batch-interval", ENGINE),
    valued("backend-batch-limit", ENGINE),
    valued("backend-bbolt-freelist-type", ENGINE),
    valued("bootstrap-defrag-threshold-megabytes", ENGINE),
    valued("client-cert-file", CLIENT),
    valued("client-key-file", CLIENT),
    valued("compact-hash-check-time", HASH),
    valued("compaction-batch-limit", COMPACTION),
    valued("compaction-sleep-interval", COMPACTION),
    valued("cors", "CORS is not implemented"),
    valued("discovery-dial-timeout", DISCOVERY),
    valued("discovery-failfast", DISCOVERY),
    valued("discovery-fallback", DISCOVERY),
    valued("discovery-keepalive-time", DISCOVERY),
    valued("discovery-keepalive-timeout", DISCOVERY),
    valued("discovery-request-timeout", DISCOVERY),
    valued("distributed-tracing-address", TRACING),
    valued("distributed-tracing-instance-id", TRACING),
    valued("distributed-tracing-sampling-rate", TRACING),
    valued("distributed-tracing-service-name", TRACING),
    valued("downgrade-check-time", DOWNGRADE),
    valued("enable-distributed-tracing", TRACING),
    valued("enable-log-rotation", LOGS),
    valued("enable-pprof", "profiling endpoints are not served"),
    valued("enable-v2", V2),
    valued("enable-v2v3", V2),
    valued("experimental-bootstrap-defrag-threshold-megabytes", ENGINE),
    valued("experimental-compact-hash-check-enabled", HASH),
    valued("experimental-compact-hash-check-time", HASH),
    valued("experimental-compaction-batch-limit", COMPACTION),
    valued("experimental-compaction-sleep-interval", COMPACTION),
    valued("experimental-distributed-tracing-address", TRACING),
    valued("experimental-distributed-tracing-instance-id", TRACING),
    valued("experimental-distributed-tracing-sampling-rate", TRACING),
    valued("experimental-distributed-tracing-service-name", TRACING),
    valued("experimental-downgrade-check-time", DOWNGRADE),
    valued("experimental-enable-distributed-tracing", TRACING),
    valued("experimental-enable-lease-checkpoint", LEASES),
    valued("experimental-enable-lease-checkpoint-persist", LEASES),
    valued("experimental-enable-v2v3", V2),
    valued("experimental-memory-mlock", ENGINE),
    valued("experimental-snapshot-catchup-entries", RETENTION),
    valued("experimental-stop-grpc-service-on-defrag", ENGINE),
    valued("experimental-txn-mode-write-with-shared-buffer", ENGINE),
    valued("experimental-wait-cluster-ready-timeout", TIMING),
    valued("experimental-warning-apply-duration", LOGS),
    valued("experimental-warning-unary-request-duration", LOGS),
    valued("grpc-keepalive-min-time", TIMING),
    valued("initial-election-tick-advance", TIMING),
    valued("log-rotation-config-json", LOGS),
    valued("logger", LOGS),
    valued("max-snapshots", RETENTION),
    valued("max-wals", RETENTION),
    valued("memory-mlock", ENGINE),
    valued("metrics", "all metrics are always exposed"),
    valued("proxy-dial-timeout", PROXY),
    valued("proxy-failure-wait", PROXY),
    valued("proxy-read-timeout", PROXY),
    valued("proxy-refresh-interval", PROXY),
    valued("proxy-write-timeout", PROXY),
    valued("raft-read-timeout", TIMING),
    valued("raft-write-timeout", TIMING),
    valued("snapshot-catchup-entries", RETENTION),
    valued("socket-options", SOCKETS),
    valued("socket-reuse-address", SOCKETS),
    valued("socket-reuse-port", SOCKETS),
    valued("unsafe-no-fsync", "writes are always synced"),
    valued("v2-deprecation", V2),
    valued("warning-apply-duration", LOGS),
    valued("warning-unary-request-duration", LOGS),
    valued(
        "host-whitelist",
        "remove it and restrict addresses with --listen-client-urls",
    )
    .harmless(&["*"])
    .refused(),
    valued("proxy", "remove it: proxy mode is not implemented")
        .harmless(&["off"])
        .refused(),
    valued("discovery", LIST).refused(),
    valued("discovery-token", LIST).refused(),
    valued("discovery-endpoints", LIST).refused(),
    valued("discovery-proxy", LIST).refused(),
    valued("discovery-srv", LIST).refused(),
    valued("discovery-srv-name", LIST).refused(),
];

pub fn unimplemented(name: &str) -> Option<&'static Flag> {
    UNIMPLEMENTED.iter().find(|flag| flag.name() == name)
}

/// The last section of `--help`.
pub fn help() -> String {
    let lines = UNIMPLEMENTED
        .iter()
        .map(|flag| format!("      --{}\n          {}\n", flag.name(), flag.help()));
    format!("etcd compatibility:\n{}", lines.collect::<String>())
}

/// Flags whose value is a duration: a number in a config file is of nanoseconds.
pub const DURATIONS: &[&str] = &[
    "watch-progress-notify-interval",
    "experimental-watch-progress-notify-interval",
    "corrupt-check-time",
    "experimental-corrupt-check-time",
    "grpc-keepalive-interval",
    "grpc-keepalive-timeout",
];

/// etcd's feature gates, for which the same holds but for `config::INITIAL_CORRUPT_CHECK`.
pub const FEATURE_GATES: &[&str] = &[
    "AllAlpha",
    "AllBeta",
    "CompactHashCheck",
    "FastLeaseKeepAlive",
    "InitialCorruptCheck",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "SetMemberLocalAddr",
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
];

/// Suites that etcd takes and that are never offered here: broken ones, ones without forward secrecy, and those of TLS 1.3,
/// which Go does not choose by name either.
pub const SUITES_NOT_OFFERED: &[&str] = &[
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
];
