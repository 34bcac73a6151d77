//! The PKCS #10 request with which a PodCertificateRequest proves that its author holds the key.

#![expect(
    clippy::disallowed_types,
    reason = "only the key is read, and it names nobody"
)]

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_machinery::{Cursor, FieldErrors};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ED25519};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;

use crate::check;

const STUB_BYTES_MAX: usize = 10 * 1024;
const RSA_BITS: [usize; 2] = [3072, 4096];

pub(super) fn validate(e: &mut FieldErrors, stub: &Cursor) {
    let der = STANDARD.decode(stub.str()).unwrap_or_default();
    if der.is_empty() {
        return e.required(stub.path(), "");
    }
    if der.len() > STUB_BYTES_MAX {
        return e.too_long(stub.path(), STUB_BYTES_MAX);
    }
    let Ok(([], request)) = X509CertificationRequest::from_der(&der) else {
        return check::invalid_unshown(e, stub, "must be a valid PKCS#10 CSR");
    };
    let key = &request.certification_request_info.subject_pki;
    match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => {
            let bits = 8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
            if !RSA_BITS.contains(&bits) {
                let detail = "RSA keys must have modulus size 3072 or 4096";
                return e.invalid(stub.path(), format!("{bits}-bit modulus"), detail);
            }
        }
        Ok(PublicKey::EC(_)) => {
            let curve = key
                .algorithm
                .parameters
                .as_ref()
                .and_then(|any| any.as_oid().ok());
            if !curve.is_some_and(|curve| [OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521].contains(&curve))
            {
                let detail = "elliptic public keys must use curve P256, P384, or P521";
                return check::invalid_unshown(e, stub, detail);
            }
        }
        _ if key.algorithm.algorithm == OID_SIG_ED25519 => {}
        _ => {
            let detail = "unknown public key type; supported types are Ed25519, ECDSA, and RSA";
            return check::invalid_unshown(e, stub, detail);
        }
    }
    if !is_signed(&request) {
        check::invalid_unshown(e, stub, "invalid signature");
    }
}

fn is_signed(request: &X509CertificationRequest) -> bool {
    let outcome = request.verify_signature();
    if !matches!(outcome, Err(X509Error::SignatureUnsupportedAlgorithm)) {
        return outcome.is_ok();
    }
    // x509-parser lacks P-521 and ECDSA with SHA-512.
    let info = &request.certification_request_info;
    let (key, signature) = (
        &info.subject_pki.subject_public_key.data,
        &request.signature_value.data,
    );
    let algorithms = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
    let mut algorithms = algorithms.all.iter();
    algorithms.any(|algorithm| algorithm.verify_signature(key, info.raw, signature).is_ok())
}

/// The public key's bytes, without its algorithm.
pub(super) fn public_key(stub: &str) -> Option<Vec<u8>> {
    let der = STANDARD.decode(stub).ok()?;
    let (_, request) = X509CertificationRequest::from_der(&der).ok()?;
    Some(
        request
            .certification_request_info
            .subject_pki
            .subject_public_key
            .data
            .to_vec(),
    )
}
