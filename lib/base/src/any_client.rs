//! Requests a client certificate and checks only that the client holds its key. Authentication verifies the chain.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};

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
        let key = public_key(cert)?;
        let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let schemes = provider().signature_verification_algorithms.mapping.iter();
        // In TLS 1.2 a scheme does not name the curve, so it maps to several algorithms.
        let mut algorithms = schemes
            .filter(|(scheme, _)| *scheme == dss.scheme)
            .flat_map(|(_, all)| *all);
        match algorithms.any(|algorithm| key.verify_signature(*algorithm, message, dss.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &public_key(cert)?, dss, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Extracted here because rustls' own certificate parser rejects X.509 v1.
fn public_key<'a>(cert: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'a>, Error> {
    let (_, parsed) = X509Certificate::from_der(cert).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.tbs_certificate.subject_pki.raw.into())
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
