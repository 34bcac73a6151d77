//! Requests a client certificate and checks only that the client holds its key. Authentication verifies the chain.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{DistinguishedName, Error};

use crate::tls::{ClientTrust, Hints, TlsError, Verifier, following_subjects};

/// Takes every client certificate, once the client has proved that it holds the key.
///
/// As Go's `RequestClientCert`: the chain is checked by the authenticators, each against the CA of its purpose (client CA,
/// front proxy CA).
struct AnyCertificate {
    /// The names of those CAs, as they are now.
    subjects: Box<dyn Fn() -> Vec<DistinguishedName> + Send + Sync>,
    hints: Hints,
}

impl std::fmt::Debug for AnyCertificate {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("AnyCertificate")
    }
}

impl ClientTrust for AnyCertificate {
    fn requires_certificate(&self) -> bool {
        false
    }

    fn hints(&self) -> &[DistinguishedName] {
        self.hints.lend(&(self.subjects)())
    }

    fn verify(&self, _: &CertificateDer<'_>, _: &[CertificateDer<'_>], _: UnixTime) -> Result<(), Error> {
        Ok(())
    }
}

/// The verifier for [`crate::tls::ServerTls::config_with_verifier`].
pub fn any_client() -> Arc<dyn ClientCertVerifier> {
    any_client_naming(Vec::new)
}

/// As [`any_client`], and the handshake names the CAs that these files hold at that time.
///
/// # Errors
/// A file is not a usable CA bundle.
pub fn any_client_of(bundles: &[&Path]) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    Ok(any_client_naming(following_subjects(bundles)?))
}

/// As [`any_client`], and each handshake names the CAs that `subjects` returns.
pub fn any_client_naming(
    subjects: impl Fn() -> Vec<DistinguishedName> + Send + Sync + 'static,
) -> Arc<dyn ClientCertVerifier> {
    Arc::new(Verifier::new(AnyCertificate {
        subjects: Box::new(subjects),
        hints: Hints::default(),
    }))
}
