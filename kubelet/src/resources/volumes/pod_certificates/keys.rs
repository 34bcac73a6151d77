//! Generates the private keys of pod certificates, and the requests that prove their possession.

use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, RsaKeySize};

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("unknown key type {0:?}")]
    UnknownType(String),
    #[error(transparent)]
    Rcgen(#[from] rcgen::Error),
    #[error(transparent)]
    Ed25519(#[from] aws_lc_rs::error::Unspecified),
}

/// A new key.
#[derive(Clone)]
pub(super) struct Key {
    /// PKCS #8.
    pub pem: Vec<u8>,
    /// An empty PKCS #10 request, as DER.
    pub request: Vec<u8>,
}

/// Blocks, for seconds with RSA.
pub(super) fn generate(key_type: &str) -> Result<Key, Error> {
    let key = match key_type {
        "RSA3072" => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_3072)?,
        "RSA4096" => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_4096)?,
        "ECDSAP256" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        "ECDSAP384" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?,
        "ECDSAP521" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512)?,
        // rcgen would write version 2 of PKCS #8, which OpenSSL and Java cannot read.
        "ED25519" => KeyPair::try_from(Ed25519KeyPair::generate()?.to_pkcs8v1()?.as_ref())?,
        other => return Err(Error::UnknownType(other.into())),
    };
    let mut empty = CertificateParams::default();
    empty.distinguished_name = DistinguishedName::new();
    Ok(Key {
        pem: key.serialize_pem().into_bytes(),
        request: empty.serialize_request(&key)?.der().to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ed25519_key_is_version_1_of_pkcs8() {
        assert_eq!(
            pem::parse(generate("ED25519").unwrap().pem)
                .unwrap()
                .contents()
                .len(),
            48
        );
        assert!(matches!(generate("DSA"), Err(Error::UnknownType(_))));
    }
}
