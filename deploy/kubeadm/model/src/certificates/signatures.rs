//! Detached signatures by the key of a certificate.

use aws_lc_rs::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use k8s_openapi::ByteString;
use rcgen::{KeyPair, SigningKey};

/// During a rotation, both CAs sign.
const SIGNATURES_MAX: usize = 2;
const ALGORITHMS: [&dyn VerificationAlgorithm; 5] = [
    &signature::ECDSA_P256_SHA256_ASN1,
    &signature::ECDSA_P384_SHA384_ASN1,
    &signature::ECDSA_P521_SHA512_ASN1,
    &signature::RSA_PKCS1_2048_8192_SHA256,
    &signature::ED25519,
];

pub fn sign(message: &str, keys: &[KeyPair]) -> Result<Vec<ByteString>, rcgen::Error> {
    keys.iter()
        .map(|key| key.sign(message.as_bytes()).map(ByteString))
        .collect()
}

/// Whether one of the signatures is by the first certificate of a PEM bundle.
pub fn verify(message: &str, signatures: &[ByteString], bundle: &str) -> bool {
    let Ok(der) = pem::parse(bundle) else { return false };
    let Ok((_, signer)) = x509_parser::parse_x509_certificate(der.contents()) else {
        return false;
    };
    let keys = ALGORITHMS
        .map(|algorithm| UnparsedPublicKey::new(algorithm, &signer.public_key().subject_public_key.data));
    let is_valid = |signature: &ByteString| {
        keys.iter()
            .any(|key| key.verify(message.as_bytes(), &signature.0).is_ok())
    };
    signatures.iter().take(SIGNATURES_MAX).any(is_valid)
}
