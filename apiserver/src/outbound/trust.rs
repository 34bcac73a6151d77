//! Verifies outbound TLS servers against a CA bundle, or the system's roots (`SSL_CERT_FILE` overrides their path).

use std::sync::Arc;

use keelson_base::tls::{self, ServerRoots, Verifier};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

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
    let roots = ServerRoots::new(trusted)
        .ok_or("unable to load root certificates: unable to parse bytes as PEM block")?;
    let verifier = Arc::new(Verifier::new(roots));
    let builder = ClientConfig::builder_with_provider(tls::provider())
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
