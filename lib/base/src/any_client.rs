//! Requests a client certificate and checks only that the client holds its key. Authentication verifies the chain.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::key_proof;
use crate::tls::{Hints, TlsError, following_subjects, provider};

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

impl ClientCertVerifier for AnyCertificate {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.hints.lend(&(self.subjects)())
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        key_proof::verify_tls12(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        key_proof::verify_tls13(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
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
    Arc::new(AnyCertificate {
        subjects: Box::new(subjects),
        hints: Hints::default(),
    })
}
