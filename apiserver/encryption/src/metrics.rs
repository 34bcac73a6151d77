//! Upstream's metrics for encryption and for reloads of its configuration.

use std::time::SystemTime;

use keelson_base::metrics::Registry;
use keelson_machinery::GroupResource;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use sha2::{Digest, Sha256};

type Labels<const N: usize> = [(&'static str, String); N];

#[derive(Default)]
pub struct Metrics {
    server_hash: String,
    operations: Family<Labels<4>, Counter>,
    reloads: Family<Labels<2>, Counter>,
    reload_time: Family<Labels<2>, Gauge>,
    loaded: Family<Labels<2>, Gauge>,
}

impl Metrics {
    pub fn new(registry: &Registry, server_id: &str) -> Self {
        let metrics = Self {
            server_hash: hash(server_id.as_bytes()),
            ..Self::default()
        };
        let name = |suffix| format!("apiserver_encryption_config_controller_{suffix}");
        registry.register(
            "apiserver_storage_transformation_operations",
            "Encryptions and decryptions of stored values",
            metrics.operations.clone(),
        );
        registry.register(
            &name("automatic_reloads"),
            "Reloads of the encryption configuration",
            metrics.reloads.clone(),
        );
        registry.register(
            &name("automatic_reload_last_timestamp_seconds"),
            "Time of the last reload of the encryption configuration",
            metrics.reload_time.clone(),
        );
        registry.register(
            &name("last_config_info"),
            "Hash of the encryption configuration in use",
            metrics.loaded.clone(),
        );
        metrics
    }

    pub fn transformed(&self, resource: &GroupResource, direction: &str, prefix: &str, is_ok: bool) {
        let prefix = if prefix.is_empty() { "identity" } else { prefix };
        let labels = [
            ("resource", resource.to_string()),
            ("status", if is_ok { "OK" } else { "Unknown" }.to_owned()),
            ("transformation_type", direction.to_owned()),
            ("transformer_prefix", prefix.replace(['"', '\\', '\n'], "_")),
        ];
        self.operations.get_or_create(&labels).inc();
    }

    pub fn loaded(&self, file: &[u8]) {
        self.loaded.clear();
        self.loaded
            .get_or_create(&self.labels("hash", &hash(file)))
            .set(1);
    }

    pub fn reloaded(&self, status: &str) {
        let labels = self.labels("status", status);
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.reloads.get_or_create(&labels).inc();
        self.reload_time
            .get_or_create(&labels)
            .set(now.as_secs().cast_signed());
    }

    fn labels(&self, name: &'static str, value: &str) -> Labels<2> {
        [
            ("apiserver_id_hash", self.server_hash.clone()),
            (name, value.to_owned()),
        ]
    }
}

fn hash(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}
