//! Reloads of the authentication and authorization configuration files.

use std::sync::atomic::AtomicU64;

use jiff::Timestamp;
use keelson_base::metrics::Registry;
use keelson_base::series::Family;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use sha2::{Digest, Sha256};

type Labels = [(&'static str, String); 2];

/// The series of one file.
#[derive(Default)]
pub(crate) struct Reloads {
    count: Family<Labels, Counter>,
    last_time: Family<Labels, Gauge<f64, AtomicU64>>,
    content: Family<Labels, Gauge>,
}

fn hash(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

fn labels(server_id: &str, name: &'static str, value: String) -> Labels {
    [("apiserver_id_hash", hash(server_id.as_bytes())), (name, value)]
}

impl Reloads {
    /// `subject` is `authentication` or `authorization`.
    pub fn new(registry: &Registry, subject: &str) -> Self {
        let metrics = Self::default();
        let name = |suffix: &str| format!("apiserver_{subject}_config_controller_{suffix}");
        registry.register(
            &name("automatic_reloads"),
            "Reloads of the file by outcome",
            metrics.count.clone(),
        );
        registry.register(
            &name("automatic_reload_last_timestamp_seconds"),
            "Time of the last reload by outcome",
            metrics.last_time.clone(),
        );
        registry.register(
            &name("last_config_info"),
            "Hash of the content in effect",
            metrics.content.clone(),
        );
        metrics
    }

    pub fn set_content(&self, server_id: &str, content: &[u8]) {
        let current = labels(server_id, "hash", hash(content));
        self.content.get_or_create(&current).set(1);
        self.content.retain(|other| *other == current);
    }

    /// `status` is `success` or `failure`.
    pub fn record(&self, server_id: &str, status: &str) {
        let labels = labels(server_id, "status", status.to_owned());
        self.count.get_or_create(&labels).inc();
        let now_s = Timestamp::now().as_duration().as_secs_f64();
        self.last_time.get_or_create(&labels).set(now_s);
    }
}
