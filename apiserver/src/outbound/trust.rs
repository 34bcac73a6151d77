//! Verifies outbound TLS servers against a CA bundle, or the system's roots (`SSL_CERT_FILE` overrides their path).

use std::sync::Arc;

use jiff::Timestamp;
use keelson_base::tls::{self, ServerTrust, Verifier};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use x509_parser::prelude::{FromDer, X509Certificate};

/// Where systems keep the authorities they trust.
const SYSTEM_BUNDLES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

/// TLS towards webhooks with this bundle.
///
/// # Errors
/// The bundle has no certificate that can be used.
pub fn config(ca_bundle: &[u8]) -> Result<ClientConfig, String> {
    let trusted: Vec<CertificateDer<'static>> = match ca_bundle.is_empty() {
        true => system(),
        false => CertificateDer::pem_slice_iter(ca_bundle)
            .filter_map(Result::ok)
            .collect(),
    };
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(trusted.iter().cloned());
    if added == 0 {
        return Err("unable to load root certificates: unable to parse bytes as PEM block".to_owned());
    }
    let provider = tls::provider();
    let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .build()
        .map_err(|error| error.to_string())?;
    let verifier = Arc::new(Verifier::new(Bundle { inner, trusted }));
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}

fn system() -> Vec<CertificateDer<'static>> {
    let found = match std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()) {
        Some(path) => std::fs::read(path).ok(),
        None => SYSTEM_BUNDLES.iter().find_map(|path| std::fs::read(path).ok()),
    };
    let bundle = found.unwrap_or_default();
    CertificateDer::pem_slice_iter(&bundle)
        .filter_map(Result::ok)
        .collect()
}

/// As Go verifies: beside chains it takes a certificate that is itself in the bundle, as many charts make them, whatever
/// that certificate says it is for.
#[derive(Debug)]
struct Bundle {
    inner: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl ServerTrust for Bundle {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let verified = self.inner.verify_server_cert(leaf, intermediates, name, &[], now);
        if verified.is_ok() || !self.trusted.iter().any(|trusted| trusted == leaf) {
            return verified.map(drop);
        }
        rustls::client::verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        match is_current(leaf, now) {
            true => Ok(()),
            false => Err(CertificateError::Expired.into()),
        }
    }
}

fn is_current(certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
    let now = i64::try_from(now.as_secs()).unwrap_or(Timestamp::MAX.as_second());
    X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| {
        let validity = parsed.validity();
        (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now)
    })
}
