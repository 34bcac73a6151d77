//! The roots that a client trusts: a CA bundle, or the system's.
//!
//! Chains are verified as in Go, which accepts some certificates that WebPKI refuses.

use std::sync::Arc;

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm,
    UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, OtherError, RootCertStore};
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{ServerTrust, provider};

/// `BOOLEAN TRUE` in DER.
const TRUE: [u8; 3] = [0x01, 0x01, 0xff];

/// A CA bundle. It also accepts a server's certificate that is itself in the bundle, or that is marked as a CA.
#[derive(Clone, Debug)]
pub struct ServerRoots {
    roots: Arc<RootCertStore>,
    bundle: Arc<[CertificateDer<'static>]>,
    /// Set if there is no root at all. Every verification then fails with it.
    absence: Option<Arc<NoSystemRoots>>,
}

/// Holds the reason why the system's store could not be read, if one is known.
#[derive(thiserror::Error)]
#[error(
    "the system has no trusted CA certificates{0}: install the package ca-certificates, correct SSL_CERT_FILE and \
     SSL_CERT_DIR, or configure the server's CA"
)]
struct NoSystemRoots(String);

/// rustls shows a custom certificate error in its debug form.
impl std::fmt::Debug for NoSystemRoots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

impl ServerRoots {
    /// `None` if the bundle has no usable certificate.
    pub fn new(bundle: Vec<CertificateDer<'static>>) -> Option<Self> {
        Some(Self::of(bundle)).filter(|trusted| !trusted.roots.is_empty())
    }

    /// As [`Self::new`], for the certificates in PEM text.
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        Self::new(
            CertificateDer::pem_slice_iter(pem)
                .filter_map(Result::ok)
                .collect(),
        )
    }

    /// Reads the system's roots from disk, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
    ///
    /// If there are none, this logs a warning, and every verification fails with the same explanation.
    pub fn system() -> Self {
        let trusted = Self::system_and(Vec::new());
        if let Some(absence) = &trusted.absence {
            tracing::warn!("{absence}");
        }
        trusted
    }

    /// As [`Self::system`], with further roots and without the warning.
    #[expect(clippy::disallowed_methods, reason = "this is the shared reader")]
    pub fn system_and(extra: Vec<CertificateDer<'static>>) -> Self {
        let found = rustls_native_certs::load_native_certs();
        let cause = found.errors.first().map(|error| format!(" ({error})"));
        Self::of([found.certs, extra].concat()).or_absent(cause.unwrap_or_default())
    }

    fn of(bundle: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(bundle.iter().cloned());
        Self {
            roots: Arc::new(roots),
            bundle: bundle.into(),
            absence: None,
        }
    }

    fn or_absent(mut self, cause: String) -> Self {
        self.absence = self.roots.is_empty().then(|| Arc::new(NoSystemRoots(cause)));
        self
    }

    /// Checks the issuer, the validity and the key usage, but not the name. The caller must check that.
    pub fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if let Some(absence) = &self.absence {
            return Err(CertificateError::Other(OtherError(absence.clone())).into());
        }
        let verify = |leaf: &CertificateDer<'_>, algorithms: &[&dyn SignatureVerificationAlgorithm]| {
            let leaf = ParsedCertificate::try_from(leaf)?;
            verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, now, algorithms)
        };
        let algorithms = provider().signature_verification_algorithms.all;
        let Err(refusal) = verify(leaf, algorithms) else {
            return Ok(());
        };
        let Ok((_, parsed)) = X509Certificate::from_der(leaf) else {
            return Err(refusal);
        };
        if self.bundle.iter().any(|trusted| trusted == leaf) {
            // This refuses unknown critical extensions.
            ParsedCertificate::try_from(leaf)?;
            require_current(&parsed, now)?;
            return require_server_usage(&parsed);
        }
        // WebPKI checks everything else about a copy without the mark, and the signature against the original.
        let unmarked = without_ca_mark(leaf, &parsed).ok_or(refusal)?;
        let (_, copy) = X509Certificate::from_der(&unmarked).map_err(|_| CertificateError::BadEncoding)?;
        let substitutes = Vec::from_iter(algorithms.iter().map(|algorithm| Substitute {
            algorithm: *algorithm,
            copy: copy.tbs_certificate.as_ref(),
            original: parsed.tbs_certificate.as_ref(),
        }));
        verify(
            &unmarked,
            &Vec::from_iter(substitutes.iter().map(Substitute::as_algorithm)),
        )
    }
}

impl ServerTrust for ServerRoots {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify_chain(leaf, intermediates, now)?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)
    }
}

fn require_current(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let (validity, now) = (
        certificate.validity(),
        i64::try_from(now.as_secs()).unwrap_or(i64::MAX),
    );
    match (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now) {
        true => Ok(()),
        false => Err(CertificateError::Expired.into()),
    }
}

/// A certificate that lists no usage may have any.
fn require_server_usage(certificate: &X509Certificate<'_>) -> Result<(), Error> {
    match certificate.extended_key_usage() {
        Ok(None) => Ok(()),
        Ok(Some(usage)) if usage.value.server_auth || usage.value.any => Ok(()),
        _ => Err(CertificateError::InvalidPurpose.into()),
    }
}

/// The certificate with `CA:FALSE` in place of `CA:TRUE`. `None` if it is no CA's.
fn without_ca_mark(der: &[u8], parsed: &X509Certificate<'_>) -> Option<CertificateDer<'static>> {
    let constraints = parsed
        .get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS)
        .ok()??
        .value;
    // The mark follows the tag and the length of a short sequence.
    let mark = constraints.get(2..5).filter(|mark| **mark == TRUE)?;
    let position = mark.as_ptr().addr().checked_sub(der.as_ptr().addr())? + TRUE.len() - 1;
    let mut copy = der.to_vec();
    *copy.get_mut(position)? = 0;
    Some(copy.into())
}

/// Verifies a signature over `original` when it is asked for one over `copy`.
#[derive(Debug)]
struct Substitute<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    copy: &'a [u8],
    original: &'a [u8],
}

impl Substitute<'_> {
    fn as_algorithm(&self) -> &dyn SignatureVerificationAlgorithm {
        self
    }
}

impl SignatureVerificationAlgorithm for Substitute<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let signed = if message == self.copy {
            self.original
        } else {
            message
        };
        self.algorithm.verify_signature(key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

    use super::*;

    fn marked_as_ca(name: &str) -> CertificateParams {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    }

    fn authority() -> (CertificateDer<'static>, Issuer<'static, KeyPair>) {
        let (params, key) = (
            marked_as_ca("ca.test"),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        (
            params.self_signed(&key).unwrap().der().clone(),
            Issuer::new(params, key),
        )
    }

    #[test]
    fn accepts_a_server_certificate_marked_as_ca_under_the_usual_rules() {
        let ((ca, issuer), (_, impostor)) = (authority(), authority());
        let roots = ServerRoots::new(vec![ca.clone()]).unwrap();
        let accepts = |leaf: &CertificateDer<'_>, name: &str| {
            roots
                .verify(leaf, &[], &name.try_into().unwrap(), UnixTime::now())
                .is_ok()
        };
        let issue = |issuer: &Issuer<'_, KeyPair>, change: fn(&mut CertificateParams)| {
            let mut params = marked_as_ca("server.test");
            change(&mut params);
            params
                .signed_by(
                    &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
                    issuer,
                )
                .unwrap()
                .der()
                .clone()
        };
        assert!(accepts(&issue(&issuer, |_| {}), "server.test"));
        assert!(accepts(&ca, "ca.test"));
        assert!(!accepts(&ca, "server.test"));
        assert!(!accepts(&issue(&issuer, |_| {}), "other.test"));
        assert!(!accepts(&issue(&impostor, |_| {}), "server.test"));
        let expired = issue(&issuer, |params| {
            params.not_after = rcgen::date_time_ymd(2001, 1, 1)
        });
        assert!(!accepts(&expired, "server.test"));
        let of_client = issue(&issuer, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        });
        assert!(!accepts(&of_client, "server.test"));
    }

    #[test]
    fn checks_validity_and_usage_of_a_certificate_that_is_its_own_root() {
        let verify = |change: fn(&mut CertificateParams)| {
            let mut params = marked_as_ca("server.test");
            change(&mut params);
            let own = params
                .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap();
            let roots = ServerRoots::from_pem(own.pem().as_bytes()).unwrap();
            roots.verify(
                own.der(),
                &[],
                &"server.test".try_into().unwrap(),
                UnixTime::now(),
            )
        };
        assert_eq!(
            verify(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]),
            Ok(())
        );
        assert_eq!(
            verify(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]),
            Err(CertificateError::InvalidPurpose.into())
        );
        assert_eq!(
            verify(|params| params.not_after = rcgen::date_time_ymd(2001, 1, 1)),
            Err(CertificateError::Expired.into())
        );
    }

    #[test]
    fn refusal_names_an_empty_system_store() {
        let (ca, _) = authority();
        let verify = |bundle: Vec<CertificateDer<'static>>| {
            let roots = ServerRoots::of(bundle).or_absent(" (no such file)".to_owned());
            roots.verify_chain(&ca, &[], UnixTime::now())
        };
        let text = verify(Vec::new()).unwrap_err().to_string();
        assert!(
            text.contains("no trusted CA certificates (no such file)"),
            "{text}"
        );
        assert_eq!(verify(vec![ca.clone()]), Ok(()));
    }
}
