//! What it means for a site that an annotation or setting of ingress-nginx is not implemented.

use super::protection::is_off;

/// The starts of names that only tune, log or trace.
const TUNING: &[&str] = &[
    "access-log-",
    "affinity-mode",
    "allow-snippet-annotations",
    "annotation-value-",
    "annotations-risk-level",
    "auth-cache-",
    "auth-keepalive",
    "brotli-",
    "client-body-buffer-size",
    "client-header-buffer-size",
    "disable-access-log",
    "enable-access-log",
    "enable-brotli",
    "enable-opentelemetry",
    "enable-opentracing",
    "enable-rewrite-log",
    "error-log-",
    "http2-",
    "keep-alive",
    "large-client-header-buffers",
    "load-balance",
    "log-format-",
    "map-hash-",
    "max-worker-",
    "opentelemetry-",
    "otel-",
    "otlp-",
    "proxy-buffer",
    "proxy-busy-buffers-size",
    "proxy-headers-hash-",
    "proxy-max-temp-file-size",
    "proxy-next-upstream",
    "reuse-port",
    "server-name-hash-",
    "server-tokens",
    "session-cookie-change-on-failure",
    "skip-access-log-urls",
    "ssl-buffer-size",
    "ssl-session-",
    "strict-validate-path-type",
    "upstream-keepalive-",
    "variables-hash-",
    "worker-",
];

/// Whether clients and backends see the same without it.
pub(crate) fn is_dispensable(name: &str, value: &str) -> bool {
    is_off(value) || TUNING.iter().any(|start| name.starts_with(start))
}

/// Whether it asks for what the proxy does anyway.
pub(crate) fn is_met(name: &str, value: &str) -> bool {
    matches!(
        (name, value),
        ("proxy-buffering", "off") | ("proxy-http-version", "1.1")
    )
}

/// Whether a directive of a snippet asks for what every backend and authenticator gets anyway.
pub(crate) fn is_redundant(directive: &[&str]) -> bool {
    let ["proxy_set_header", name, value] = *directive else {
        return matches!(
            directive,
            ["proxy_http_version", "1.1"] | ["proxy_buffering", "off"] | ["proxy_cache_bypass", ..]
        );
    };
    let values: &[&str] = match name.to_ascii_lowercase().as_str() {
        "upgrade" => &["$http_upgrade", "websocket"],
        "connection" => &["$connection_upgrade", "$http_connection", "upgrade", "Upgrade"],
        "x-forwarded-host" => &["$host", "$http_host", "$best_http_host"],
        "x-forwarded-proto" => &["$scheme", "$pass_access_scheme"],
        "x-forwarded-for" => &["$remote_addr", "$proxy_add_x_forwarded_for"],
        "x-real-ip" => &["$remote_addr"],
        _ => &[],
    };
    values.contains(&value)
}
