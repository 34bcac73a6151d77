//! Requests and stores the kubelet's client and serving certificates.
//!
//! Each certificate is written with its key to a dated PEM file in `--cert-dir`; a link names the newest one.

pub mod client;
pub(crate) mod self_signed;
pub mod serving;
#[cfg(test)]
mod testing;

use anyhow::{Context, bail};
use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_base::error::chain;
use keelson_identity::user::{NODE_USER_PREFIX, NODES};
use keelson_machinery::time::WideTime;
use kube::api::{Api, PostParams};
use kube::runtime::watcher;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use rcgen::PublicKeyData;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use self_signed::write_private;
use std::path::{Path, PathBuf};
use std::time::Duration;
use x509_parser::prelude::{FromDer, X509Certificate};

/// How long the control plane may take to approve and sign.
const SIGNED_WITHIN: Duration = Duration::from_secs(15 * 60);

/// The kind of a certificate and its storage location.
struct Purpose {
    signer: &'static str,
    /// The usage beside signatures.
    usage: &'static str,
    /// The file name prefix.
    files: &'static str,
}

impl Purpose {
    /// The link to the newest certificate and its key.
    fn current(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{}-current.pem", self.files))
    }

    /// Writes a dated PEM file and points the link at it.
    fn store(&self, dir: &Path, pem: &str, now: Timestamp) -> anyhow::Result<PathBuf> {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let name = format!("{}-{}.pem", self.files, now.strftime("%Y-%m-%d-%H-%M-%S"));
        write_private(&dir.join(&name), pem)?;
        let staged = dir.join(format!("{}-updated.pem", self.files));
        let current = self.current(dir);
        let _ = std::fs::remove_file(&staged);
        let linked = std::os::unix::fs::symlink(&name, &staged)
            .and_then(|()| keelson_base::durable::rename(&staged, &current));
        linked.with_context(|| format!("cannot link {}", current.display()))?;
        Ok(current)
    }

    /// Asks for a certificate with these alternative names and waits for it; gives certificate and key as PEM.
    async fn request(&self, client: &kube::Client, node: &str, names: Vec<String>) -> anyhow::Result<String> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = rcgen::CertificateParams::new(names)?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        params
            .distinguished_name
            .push(rcgen::DnType::OrganizationName, NODES);
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, common_name(node));
        let csr = params.serialize_request(&key)?.pem()?;
        let api: Api<CertificateSigningRequest> = Api::all(client.clone());
        let made = api
            .create(
                &PostParams::default(),
                &CertificateSigningRequest {
                    metadata: ObjectMeta {
                        generate_name: Some("csr-".into()),
                        ..ObjectMeta::default()
                    },
                    spec: CertificateSigningRequestSpec {
                        request: ByteString(csr.into_bytes()),
                        signer_name: self.signer.into(),
                        usages: Some(vec!["digital signature".into(), self.usage.into()]),
                        ..CertificateSigningRequestSpec::default()
                    },
                    status: None,
                },
            )
            .await
            .context("cannot create the certificate signing request")?;
        let name = made.metadata.name.unwrap_or_default();
        let cert = tokio::time::timeout(SIGNED_WITHIN, signed(api, &name))
            .await
            .with_context(|| format!("certificate signing request {name} was not signed in time"))??;
        // A faulty signer must not replace a certificate that works.
        let first = CertificateDer::from_pem_slice(cert.as_bytes()).ok();
        let parsed = first.as_ref().and_then(|der| X509Certificate::from_der(der).ok());
        if parsed.is_none_or(|(_, issued)| issued.public_key().raw != key.subject_public_key_info()) {
            bail!(
                "certificate signing request {name} has an unusable certificate: it is not for the requested key"
            );
        }
        Ok(format!("{cert}{}", keelson_base::tls::render_key(&key)))
    }
}

/// A gauge of the seconds until the expiry that the function returns; infinite without a certificate.
struct Remaining(Box<dyn Fn() -> Option<Timestamp> + Send + Sync>);

impl std::fmt::Debug for Remaining {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Remaining")
    }
}

impl EncodeMetric for Remaining {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        let left = self.0().map(|until| until.duration_since(Timestamp::now()).as_secs_f64());
        encoder.encode_gauge(&left.unwrap_or(f64::INFINITY))
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}

/// The user a node is.
fn common_name(node: &str) -> String {
    format!("{NODE_USER_PREFIX}{node}")
}

/// Waits by watch until the request is signed, denied or failed.
async fn signed(api: Api<CertificateSigningRequest>, name: &str) -> anyhow::Result<String> {
    let config = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let mut events = keelson_client::watch(api, config);
    while let Some(event) = events.next().await {
        let request = match event {
            Ok(watcher::Event::Apply(request) | watcher::Event::InitApply(request)) => request,
            Ok(watcher::Event::Delete(_)) => bail!("certificate signing request {name} was deleted"),
            Ok(_) => continue,
            Err(error) => {
                tracing::warn!(error = %chain(&error), "cannot watch the certificate signing request; retrying");
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            }
        };
        let Some(status) = request.status else { continue };
        for condition in status.conditions.iter().flatten() {
            if matches!(condition.type_.as_str(), "Denied" | "Failed") {
                bail!(
                    "certificate signing request {name} is {}: {} {}",
                    condition.type_.to_lowercase(),
                    condition.reason.as_deref().unwrap_or_default(),
                    condition.message.as_deref().unwrap_or_default()
                );
            }
        }
        if let Some(cert) = status.certificate.filter(|c| !c.0.is_empty()) {
            return String::from_utf8(cert.0).context("the signed certificate is not PEM");
        }
    }
    bail!("the watch of certificate signing request {name} ended")
}

/// From when until when a certificate is good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Life {
    from: Timestamp,
    until: Timestamp,
    /// Where between 70 and 90 % of its life it is renewed, out of 255: taken from the certificate itself, so that the
    /// nodes of a cluster that began together do not all ask together.
    spread: u8,
}

impl Life {
    fn of(cert: &CertificateDer<'_>) -> Option<Self> {
        let spread = *cert.last()?;
        let (_, cert) = X509Certificate::from_der(cert).ok()?;
        let at = |t: x509_parser::time::ASN1Time| WideTime::new(t.timestamp(), 0).nearest();
        Some(Self {
            from: at(cert.validity().not_before),
            until: at(cert.validity().not_after),
            spread,
        })
    }

    /// That of the first certificate of a PEM file.
    fn read(path: &Path) -> Option<Self> {
        Self::of(keelson_base::tls::load_certs(path).ok()?.first()?)
    }

    fn renewal_due(&self) -> Timestamp {
        let life = self.until.duration_since(self.from).as_secs_f64();
        let share = 0.7 + 0.2 * f64::from(self.spread) / 255.0;
        let after = SignedDuration::try_from_secs_f64(life * share).unwrap_or_default();
        self.from.checked_add(after).unwrap_or(self.until)
    }
}

/// How long to wait from one time to another; nothing if it is over.
fn wait_until(then: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(then.duration_since(now)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_renewed_late_in_their_life_but_not_all_at_once() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let due = |spread| {
            let life = Life {
                from: at(1000),
                until: at(2000),
                spread,
            };
            life.renewal_due()
        };
        assert_eq!((due(0), due(255)), (at(1700), at(1900)));
        assert!(due(0) < due(100) && due(100) < due(255));
        assert_eq!(wait_until(at(7), at(4)), Duration::from_secs(3));
        assert_eq!(wait_until(at(4), at(7)), Duration::ZERO);
    }
}
