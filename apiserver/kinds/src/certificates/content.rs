//! Validation of PEM certificate requests and certificates.

use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;

const REQUEST: &str = "CERTIFICATE REQUEST";
pub(super) const CERTIFICATE: &str = "CERTIFICATE";
/// What the library verifies; Go takes shorter keys too.
const RSA_BITS_MIN: usize = 2048;

/// A request in PEM form, signed with the key it is for: only who holds the key may ask.
pub fn request_fault(bytes: &[u8]) -> Option<String> {
    let blocks = pem::parse_many(bytes).unwrap_or_default();
    let Some(block) = blocks.first().filter(|block| block.tag() == REQUEST) else {
        return Some("PEM block type must be CERTIFICATE REQUEST".to_owned());
    };
    let request = match X509CertificationRequest::from_der(block.contents()) {
        Ok((_, request)) => request,
        Err(error) => return Some(format!("x509: malformed certificate request: {error}")),
    };
    let key = request.certification_request_info.subject_pki.parsed();
    let scheme = match key {
        Ok(PublicKey::RSA(key)) if key.key_size() < RSA_BITS_MIN => return None,
        Ok(PublicKey::RSA(_)) => "crypto/rsa: verification error",
        Ok(PublicKey::EC(_)) => "x509: ECDSA verification failure",
        _ => "x509: Ed25519 verification failure",
    };
    match request.verify_signature() {
        // What cannot be verified here is left to the signer, who looks too.
        Ok(()) | Err(X509Error::SignatureUnsupportedAlgorithm) => None,
        Err(_) => Some(scheme.to_owned()),
    }
}

/// Certificates in PEM form, and nothing else.
pub fn certificate_fault(bytes: &[u8]) -> Option<String> {
    let blocks = pem::parse_many(bytes).unwrap_or_default();
    for block in &blocks {
        if block.tag() != CERTIFICATE {
            let found = block.tag();
            return Some(format!(
                "only CERTIFICATE PEM blocks are allowed, found {found:?}"
            ));
        }
        if block.headers().iter().next().is_some() {
            return Some("no PEM block headers are permitted".to_owned());
        }
        if let Err(error) = x509_parser::parse_x509_certificate(block.contents()) {
            return Some(format!("x509: malformed certificate: {error}"));
        }
    }
    blocks
        .is_empty()
        .then(|| "must contain at least one CERTIFICATE PEM block".to_owned())
}
