//! Custom verification of a peer. A program decides which chains it trusts; the handshake's signatures are checked here.

use std::fmt::Debug;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::{key_proof, provider};

/// Decides which servers a client trusts.
pub trait ServerTrust: Debug + Send + Sync {
    /// # Errors
    /// The chain is not trusted for this name.
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error>;
}

/// Decides which clients a server trusts.
pub trait ClientTrust: Debug + Send + Sync {
    /// Whether a handshake without a certificate fails.
    fn requires_certificate(&self) -> bool;

    /// The CA names that the server sends with its request for a certificate.
    fn hints(&self) -> &[DistinguishedName] {
        &[]
    }

    /// # Errors
    /// The chain is not trusted.
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error>;
}

/// The rustls verifier for a [`ServerTrust`] or a [`ClientTrust`]. The peer must always prove that it holds its key.
#[derive(Debug)]
pub struct Verifier<T>(T);

impl<T> Verifier<T> {
    /// A verifier that accepts what `trust` accepts.
    pub fn new(trust: T) -> Self {
        Self(trust)
    }
}

/// Both rustls traits have these methods.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            key_proof::verify_tls12(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            key_proof::verify_tls13(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider()
                .signature_verification_algorithms
                .supported_schemes()
        }
    };
}

impl<T: ServerTrust> ServerCertVerifier for Verifier<T> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.verify(leaf, intermediates, name, now)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl<T: ClientTrust> ClientCertVerifier for Verifier<T> {
    fn client_auth_mandatory(&self) -> bool {
        self.0.requires_certificate()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.hints()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify(leaf, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}
