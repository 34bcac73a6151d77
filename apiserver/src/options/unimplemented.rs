//! Upstream's flags that are not implemented. Each logs a warning, or is refused if ignoring it would be unsafe.

use keelson_base::settings::{COMMON, Flag, Table, switch, valued};

const AUDIT_BATCH: &str = "audit log events are queued and written one by one";
const AUDIT_TRUNCATE: &str = "audit events are not truncated by size";
const CACHE: &str = "every resource is cached, and the cache sizes itself";
const ELECTION: &str = "coordinated leader election is not implemented";
const EMULATION: &str = "version emulation is not implemented";
const KUBELET_PORT: &str = "the kubelet's port is read from its Node";
const PEERS: &str = "requests are not proxied to peer API servers";
const PROFILES: &str = "profiling endpoints are not served";
const SCRAPE: &str = "store metrics are computed when /metrics is read";
const SHUTDOWN: &str = "use --shutdown-delay-duration to drain connections";
const OFF: &[&str] = &["false"];

const OWN: &[Flag] = &[
    valued(
        "egress-selector-config-file",
        "outbound traffic would bypass the configured proxy",
    )
    .refused(),
    valued(
        "service-account-signing-endpoint",
        "external signers are not implemented; use --service-account-signing-key-file",
    )
    .refused(),
    valued("audit-log-batch-buffer-size", AUDIT_BATCH),
    valued("audit-log-batch-max-size", AUDIT_BATCH).harmless(&["1"]),
    valued("audit-log-batch-max-wait", AUDIT_BATCH),
    valued("audit-log-batch-throttle-burst", AUDIT_BATCH),
    switch("audit-log-batch-throttle-enable", AUDIT_BATCH).harmless(OFF),
    valued("audit-log-batch-throttle-qps", AUDIT_BATCH),
    switch("audit-log-compress", "rotated audit logs are not compressed").harmless(OFF),
    valued("audit-log-format", "the audit log is always JSON").harmless(&["json"]),
    switch("audit-log-truncate-enabled", AUDIT_TRUNCATE).harmless(OFF),
    valued("audit-log-truncate-max-batch-size", AUDIT_TRUNCATE),
    valued("audit-log-truncate-max-event-size", AUDIT_TRUNCATE),
    valued("audit-log-version", "events are always audit.k8s.io/v1").harmless(&["audit.k8s.io/v1"]),
    switch("audit-webhook-truncate-enabled", AUDIT_TRUNCATE).harmless(OFF),
    valued("audit-webhook-truncate-max-batch-size", AUDIT_TRUNCATE),
    valued("audit-webhook-truncate-max-event-size", AUDIT_TRUNCATE),
    valued("coordinated-leadership-lease-duration", ELECTION),
    valued("coordinated-leadership-renew-deadline", ELECTION),
    valued("coordinated-leadership-retry-period", ELECTION),
    valued("cors-allowed-origins", "cross-origin requests are never allowed"),
    valued("debug-socket-path", PROFILES),
    valued("default-watch-cache-size", CACHE),
    valued(
        "delete-collection-workers",
        "the concurrency of collection deletes is fixed",
    ),
    switch("emulation-forward-compatible", EMULATION).harmless(OFF),
    switch("enable-garbage-collector", "deletion propagation is always on").harmless(&["true"]),
    switch("enable-logs-handler", "/logs is not served").harmless(OFF),
    valued(
        "endpoint-reconciler-type",
        "the kubernetes Service always uses leases",
    )
    .harmless(&["lease"]),
    valued("etcd-count-metric-poll-period", SCRAPE),
    valued("etcd-db-metric-poll-interval", SCRAPE),
    valued("kubelet-port", KUBELET_PORT).harmless(&["10250"]),
    valued("kubelet-read-only-port", KUBELET_PORT).harmless(&["0"]),
    valued(
        "lease-reuse-duration-seconds",
        "the reuse period of Event leases is fixed",
    ),
    valued("livez-grace-period", "/livez has no start-up grace period"),
    valued("max-connection-bytes-per-sec", "streams are not throttled").harmless(&["0"]),
    valued("peer-advertise-ip", PEERS),
    valued("peer-advertise-port", PEERS),
    valued("peer-ca-file", PEERS),
    switch("permit-address-sharing", "SO_REUSEADDR is always set").harmless(&["false", "true"]),
    switch("permit-port-sharing", "SO_REUSEPORT is not used").harmless(OFF),
    switch("runtime-config-emulation-forward-compatible", EMULATION).harmless(OFF),
    switch("shutdown-send-retry-after", SHUTDOWN).harmless(OFF),
    valued("shutdown-watch-termination-grace-period", SHUTDOWN),
    valued("storage-backend", "the store always speaks etcd v3").harmless(&["etcd3"]),
    valued(
        "storage-initialization-timeout",
        "the server is ready only once its caches are filled",
    ),
    valued("tracing-config-file", "OpenTelemetry tracing is not implemented"),
    switch("watch-cache", CACHE).harmless(&["true"]),
    valued("watch-cache-sizes", CACHE),
];

#[derive(Clone, Debug)]
pub struct Unimplemented;

impl Table for Unimplemented {
    const FLAGS: &'static [&'static [Flag]] = &[COMMON, OWN];
    const EXCLUDED: &'static [&'static str] = &[
        "feature-gates",
        "profiling",
        "kube-api-qps",
        "kube-api-burst",
        "kube-api-content-type",
    ];
}

impl super::Options {
    /// One line for each given flag that has no effect.
    pub fn warnings(&self) -> Vec<String> {
        let parsed = [
            (
                self.profiling && self.given.contains("profiling"),
                "profiling",
                PROFILES,
            ),
            (
                self.given.contains("kubelet_timeout"),
                "kubelet-timeout",
                "the timeout is fixed",
            ),
            (
                self.store.storage_media_type != "application/json",
                "storage-media-type",
                "objects are written as JSON",
            ),
            (
                self.apiserver_count != 1,
                "apiserver-count",
                "the kubernetes Service uses leases",
            ),
        ];
        let given = parsed.into_iter().filter(|(is_given, ..)| *is_given);
        let own = given.map(|(_, flag, reason)| format!("--{flag} has no effect here: {reason}"));
        own.chain(self.unimplemented.warnings().iter().cloned()).collect()
    }
}
