//! The validity of the certificates that the proxy has loaded, read at each scrape.

use std::collections::BTreeMap;
use std::sync::Arc;

use keelson_base::metrics::Registry;
use keelson_client::Key;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer, Validity, X509Certificate};

/// By the key of the original Secret.
pub type Certificates = BTreeMap<Key, Arc<CertifiedKey>>;

pub fn register(registry: &Registry, list: impl Fn() -> Certificates + Clone + Send + Sync + 'static) {
    registry.register(
        "keelson_ingress_certificate_expiration_timestamp_seconds",
        "When a certificate in use expires",
        Gauges {
            list: list.clone(),
            value: |validity| validity.not_after.timestamp(),
        },
    );
    registry.register(
        "keelson_ingress_certificate_lifetime_seconds",
        "The whole validity period of a certificate in use",
        Gauges {
            list,
            value: |validity| validity.not_after.timestamp() - validity.not_before.timestamp(),
        },
    );
}

struct Gauges<F> {
    list: F,
    value: fn(&Validity) -> i64,
}

impl<F> std::fmt::Debug for Gauges<F> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Gauges").finish_non_exhaustive()
    }
}

impl<F: Fn() -> Certificates> EncodeMetric for Gauges<F> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        for (secret, key) in (self.list)() {
            if let Some(Ok((_, leaf))) = key.cert.first().map(|der| X509Certificate::from_der(der)) {
                let labels = [("namespace", secret.namespace), ("secret", secret.name)];
                encoder
                    .encode_family(&labels)?
                    .encode_gauge(&(self.value)(leaf.validity()))?;
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}
