//! Validation of PEM certificate requests and certificates.

use keelson_identity::certificates::{RequestError, SigningRequest};

pub(super) const CERTIFICATE: &str = "CERTIFICATE";

/// A request in PEM form, signed with the key it is for: only who holds the key may ask.
pub fn request_fault(bytes: &[u8]) -> Option<String> {
    match SigningRequest::from_pem(bytes).and_then(|request| request.verify_signature()) {
        // Another signer may support it. The built-in ones verify the signature again.
        Ok(()) | Err(RequestError::UnsupportedSignature) => None,
        Err(error) => Some(error.to_string()),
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
