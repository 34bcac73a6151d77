//! Checks that the certificate and key of a TLS Secret belong together.

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};

/// The texts are those of Go's `tls.X509KeyPair`.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("tls: failed to find any PEM data in {0} input")]
    NoPem(&'static str),
    #[error(
        "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM \
         inputs may have been switched"
    )]
    Switched,
    #[error(
        "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of \
         the following types: [{0}]"
    )]
    NoCertificate(String),
    #[error("tls: found a certificate rather than a key in the PEM for the private key")]
    KeyIsCertificate,
    #[error(
        "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM \
         blocks of the following types: [{0}]"
    )]
    NoKey(String),
    #[error("x509: malformed certificate")]
    MalformedCertificate,
    #[error("tls: failed to parse private key")]
    MalformedKey,
    #[error("tls: private key type does not match public key type")]
    OtherAlgorithm,
    #[error("tls: private key does not match public key")]
    OtherKey,
}

pub fn check(certificate: &[u8], key: &[u8]) -> Result<(), Problem> {
    let [certificates, keys] = [certificate, key].map(|text| pem::parse_many(text).unwrap_or_default());
    let is_certificate = |block: &&pem::Pem| block.tag() == "CERTIFICATE";
    let is_key = |block: &&pem::Pem| block.tag().ends_with("PRIVATE KEY");
    let tags = |blocks: &[pem::Pem]| blocks.iter().map(pem::Pem::tag).collect::<Vec<_>>().join(" ");
    let certificate = certificates
        .iter()
        .find(is_certificate)
        .ok_or_else(|| match &certificates[..] {
            [] => Problem::NoPem("certificate"),
            [block] if is_key(&block) => Problem::Switched,
            blocks => Problem::NoCertificate(tags(blocks)),
        })?;
    let key = keys.iter().find(is_key).ok_or_else(|| match &keys[..] {
        [] => Problem::NoPem("key"),
        [block] if is_certificate(&block) => Problem::KeyIsCertificate,
        blocks => Problem::NoKey(tags(blocks)),
    })?;
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate.contents())
        .map_err(|_| Problem::MalformedCertificate)?;
    let key = PrivateKeyDer::try_from(key.contents()).map_err(|_| Problem::MalformedKey)?;
    // A key that rustls does not support, such as a short RSA key, cannot be compared.
    let public = any_supported_type(&key)
        .ok()
        .and_then(|key| Some(key.public_key()?.to_vec()))
        .unwrap_or_default();
    let expected = certificate.public_key();
    match SubjectPublicKeyInfo::from_der(&public) {
        Ok((_, found)) if found.algorithm.algorithm != expected.algorithm.algorithm => {
            Err(Problem::OtherAlgorithm)
        }
        Ok((_, found)) if found.subject_public_key != expected.subject_public_key => Err(Problem::OtherKey),
        _ => Ok(()),
    }
}
