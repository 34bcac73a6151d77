//! The shipper's metrics.

use keelson_base::metrics::Registry;
use prometheus_client::metrics::{counter::Counter, gauge::Gauge};

#[derive(Clone, Default)]
pub struct Metrics {
    pub sent: Counter,
    pub rejected: Counter,
    pub failures: Counter,
    pub lost_bytes: Counter,
    pub backlog_bytes: Gauge,
}

impl Metrics {
    pub fn new(registry: &Registry) -> Self {
        let metrics = Self::default();
        for (name, help, counter) in [
            (
                "keelson_logs_sent_lines",
                "Lines that the sink accepted",
                &metrics.sent,
            ),
            (
                "keelson_logs_rejected_lines",
                "Lines that the sink rejected permanently",
                &metrics.rejected,
            ),
            (
                "keelson_logs_send_failures",
                "Failed attempts to send a batch",
                &metrics.failures,
            ),
            (
                "keelson_logs_lost_bytes",
                "Unread bytes of deleted files that were dropped",
                &metrics.lost_bytes,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
        registry.register(
            "keelson_logs_backlog_bytes",
            "Unread bytes in log files",
            metrics.backlog_bytes.clone(),
        );
        metrics
    }
}
