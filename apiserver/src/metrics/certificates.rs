//! Whether signers honor the duration that a CertificateSigningRequest asks for.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_base::metrics::Registry;
use keelson_base::series::Family;
use keelson_machinery::Value;
use prometheus_client::metrics::counter::Counter;
use x509_parser::pem::parse_x509_pem;

/// Signers backdate certificates by this much.
const BACKDATE_S: i64 = 300;

type Labels = [(&'static str, String); 1];

#[derive(Default)]
pub(crate) struct Certificates {
    requested: Family<Labels, Counter>,
    honored: Family<Labels, Counter>,
}

/// The first certificate of a request that asked for a duration.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Issuance {
    signer: String,
    is_honored: bool,
}

impl Issuance {
    /// `None` if the update of the CertificateSigningRequest is no such issuance.
    pub fn of(new: &Value, old: &Value) -> Option<Self> {
        let wanted_s = old["spec"]["expirationSeconds"].as_i64()?;
        if certificate(old).is_some() {
            return None;
        }
        let is_close = |actual_s: i64| (actual_s - wanted_s).abs() < BACKDATE_S + wanted_s / 20;
        // Users choose the other names, so they would be unbounded.
        let signer = old["spec"]["signerName"]
            .as_str()
            .filter(|name| name.starts_with("kubernetes.io/"));
        Some(Self {
            is_honored: lifetime_s(certificate(new)?).is_some_and(is_close),
            signer: signer.unwrap_or("other").to_owned(),
        })
    }
}

fn certificate(request: &Value) -> Option<&str> {
    request["status"]["certificate"]
        .as_str()
        .filter(|text| !text.is_empty())
}

fn lifetime_s(encoded: &str) -> Option<i64> {
    let bytes = STANDARD.decode(encoded).ok()?;
    let (_, pem) = parse_x509_pem(&bytes).ok()?;
    let leaf = pem.parse_x509().ok()?;
    let validity = leaf.validity();
    Some(validity.not_after.timestamp() - validity.not_before.timestamp())
}

impl Certificates {
    pub fn new(registry: &Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "apiserver_certificates_registry_csr_honored_duration",
            "Issued certificates that have the requested duration, by signer",
            metrics.honored.clone(),
        );
        registry.register(
            "apiserver_certificates_registry_csr_requested_duration",
            "Issued certificates whose request asked for a duration, by signer",
            metrics.requested.clone(),
        );
        metrics
    }

    pub fn record(&self, issuance: Issuance) {
        let labels = [("signerName", issuance.signer)];
        self.requested.get_or_create(&labels).inc();
        if issuance.is_honored {
            self.honored.get_or_create(&labels).inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    #[test]
    fn families_are_listed_by_name() {
        let registry = Registry::default();
        Certificates::new(&registry).record(Issuance {
            signer: "other".to_owned(),
            is_honored: true,
        });
        let text = registry.render_registered();
        assert!(text.find("csr_honored").unwrap() < text.find("csr_requested").unwrap());
    }

    #[test]
    fn only_the_first_certificate_counts_and_backdating_is_tolerated() {
        let old = json!({"spec": {"signerName": "example.com/a", "expirationSeconds": 3600}});
        for (actual_s, is_honored) in [(3900, true), (7200, false)] {
            let mut params = rcgen::CertificateParams::default();
            params.not_after = params.not_before + Duration::from_secs(actual_s);
            let pem = params
                .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap()
                .pem();
            let mut new = old.clone();
            new["status"]["certificate"] = STANDARD.encode(pem).into();
            let signer = "other".to_owned();
            assert_eq!(Issuance::of(&new, &old), Some(Issuance { signer, is_honored }));
            assert_eq!(Issuance::of(&new, &new), None);
        }
        assert_eq!(Issuance::of(&old, &old), None);
    }
}
