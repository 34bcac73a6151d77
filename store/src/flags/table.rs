//! Unimplemented etcd flags: ignored with a warning, or refused.

/// Taken and named in a warning, so that an existing unit or manifest works unchanged.
pub const WITHOUT_MEANING: &[&str] = &[
    "max-snapshots",
    "max-wals",
    "backend-bbolt-freelist-type",
    "backend-batch-interval",
    "backend-batch-limit",
    "grpc-keepalive-min-time",
    "socket-reuse-port",
    "socket-reuse-address",
    "initial-election-tick-advance",
    "enable-v2",
    "enable-v2v3",
    "client-cert-file",
    "client-key-file",
    "cors",
    "enable-pprof",
    "metrics",
    "logger",
    "enable-log-rotation",
    "log-rotation-config-json",
    "unsafe-no-fsync",
    "experimental-compact-hash-check-enabled",
    "experimental-compact-hash-check-time",
    "experimental-compaction-batch-limit",
    "experimental-compaction-sleep-interval",
    "experimental-enable-lease-checkpoint",
    "experimental-enable-lease-checkpoint-persist",
    "experimental-warning-apply-duration",
    "experimental-warning-unary-request-duration",
    "experimental-bootstrap-defrag-threshold-megabytes",
    "experimental-memory-mlock",
    "experimental-txn-mode-write-with-shared-buffer",
    "experimental-stop-grpc-service-on-defrag",
    "experimental-snapshot-catchup-entries",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "compact-hash-check-time",
    "bootstrap-defrag-threshold-megabytes",
    "memory-mlock",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "downgrade-check-time",
    "discovery-fallback",
    "v2-deprecation",
    "socket-options",
    "distributed-tracing-address",
    "experimental-enable-distributed-tracing",
    "experimental-distributed-tracing-address",
    "enable-distributed-tracing",
    "experimental-distributed-tracing-sampling-rate",
    "distributed-tracing-sampling-rate",
    "experimental-downgrade-check-time",
    "experimental-wait-cluster-ready-timeout",
    "experimental-enable-v2v3",
    "discovery-failfast",
    "discovery-dial-timeout",
    "discovery-request-timeout",
    "discovery-keepalive-time",
    "discovery-keepalive-timeout",
    "raft-read-timeout",
    "raft-write-timeout",
    "experimental-distributed-tracing-service-name",
    "distributed-tracing-service-name",
    "experimental-distributed-tracing-instance-id",
    "distributed-tracing-instance-id",
    "proxy-failure-wait",
    "proxy-refresh-interval",
    "proxy-dial-timeout",
    "proxy-write-timeout",
    "proxy-read-timeout",
];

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

/// A flag that asks for something this program does not do. To start without it would be unsafe or would make another
/// cluster than was asked for.
pub struct Refused {
    pub name: &'static str,
    /// Values that ask for nothing.
    pub harmless: &'static [&'static str],
    pub instead: &'static str,
}

const fn refused(name: &'static str, harmless: &'static [&'static str], instead: &'static str) -> Refused {
    Refused {
        name,
        harmless,
        instead,
    }
}

/// Refused unless their value is empty or harmless.
pub const REFUSED: &[Refused] = &[
    refused(
        "host-whitelist",
        &["*"],
        "remove it and restrict addresses with --listen-client-urls",
    ),
    refused("discovery", &[], LIST),
    refused("discovery-token", &[], LIST),
    refused("discovery-endpoints", &[], LIST),
    refused("discovery-proxy", &[], LIST),
    refused("discovery-srv", &[], LIST),
    refused("discovery-srv-name", &[], LIST),
    refused("proxy", &["off"], "remove it: proxy mode is not implemented"),
];

const LIST: &str = "remove it and list the members in --initial-cluster";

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
