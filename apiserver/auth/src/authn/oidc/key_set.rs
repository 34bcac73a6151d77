//! An issuer's discovery document and JSON Web Key Set (RFC 7517).
//!
//! Signatures are checked with aws-lc-rs directly because `jsonwebtoken` lacks ES512.

use aws_lc_rs::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use crate::token::Jws;

/// The supported signature algorithms. All are asymmetric.
pub const ALGORITHMS: [&str; 9] = [
    "RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "PS256", "PS384", "PS512",
];

/// Why a document from the issuer cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    #[error("invalid JSON: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("the discovery document names a different issuer: {0}")]
    Issuer(Value),
    #[error("the discovery document has no https jwks_uri")]
    JwksUri,
    #[error("the key set has no list of keys")]
    NoKeys,
}

/// The key set URL in the discovery document of `issuer`.
///
/// # Errors
/// The document is invalid or belongs to another issuer.
pub fn jwks_uri(document: &[u8], issuer: &str) -> Result<String, DiscoveryError> {
    let document: Value = serde_json::from_slice(document)?;
    if document["issuer"] != issuer {
        return Err(DiscoveryError::Issuer(document["issuer"].clone()));
    }
    let uri = document["jwks_uri"]
        .as_str()
        .filter(|uri| uri.starts_with("https://"));
    uri.map(str::to_owned).ok_or(DiscoveryError::JwksUri)
}

/// Public keys with their IDs.
#[derive(Debug, Default)]
pub struct KeySet(Vec<(String, Key)>);

#[derive(Debug)]
enum Key {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An uncompressed point; its length determines the curve.
    Ec(Vec<u8>),
}

impl KeySet {
    /// Encryption keys and keys of unsupported types are skipped.
    ///
    /// # Errors
    /// The document is not a key set.
    pub fn parse(document: &[u8]) -> Result<Self, DiscoveryError> {
        let document: Value = serde_json::from_slice(document)?;
        let keys = document["keys"].as_array().ok_or(DiscoveryError::NoKeys)?.iter();
        let keys = keys.filter_map(|jwk| {
            Some((
                jwk["kid"].as_str().unwrap_or_default().to_owned(),
                Key::parse(jwk)?,
            ))
        });
        Ok(Self(keys.collect()))
    }

    /// Whether one of the keys signed the token. No critical header extensions are understood.
    pub fn verifies(&self, token: &Jws<'_>) -> bool {
        let header = &token.header;
        let (Some(algorithm), Ok(signature)) =
            (header["alg"].as_str(), URL_SAFE_NO_PAD.decode(token.signature))
        else {
            return false;
        };
        let wanted = header["kid"].as_str().unwrap_or_default();
        let mut keys = self.0.iter().filter(|(id, _)| wanted.is_empty() || id == wanted);
        header["crit"].is_null()
            && keys.any(|(_, key)| key.verifies(algorithm, token.signed.as_bytes(), &signature))
    }
}

impl Key {
    fn parse(jwk: &Value) -> Option<Self> {
        let bytes = |field: &str| {
            URL_SAFE_NO_PAD
                .decode(jwk[field].as_str()?.trim_end_matches('='))
                .ok()
        };
        let integer = |field| Some(bytes(field)?.into_iter().skip_while(|byte| *byte == 0).collect());
        match jwk["kty"].as_str()? {
            _ if jwk["use"] == "enc" => None,
            "RSA" => Some(Self::Rsa(RsaPublicKeyComponents {
                n: integer("n")?,
                e: integer("e")?,
            })),
            "EC" => Some(Self::Ec([vec![4], bytes("x")?, bytes("y")?].concat())),
            _ => None,
        }
    }

    fn verifies(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Rsa(key) => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };
                key.verify(parameters, message, signature).is_ok()
            }
            Self::Ec(point) => {
                let parameters = match algorithm {
                    "ES256" => &signature::ECDSA_P256_SHA256_FIXED,
                    "ES384" => &signature::ECDSA_P384_SHA384_FIXED,
                    "ES512" => &signature::ECDSA_P521_SHA512_FIXED,
                    _ => return false,
                };
                UnparsedPublicKey::new(parameters, point)
                    .verify(message, signature)
                    .is_ok()
            }
        }
    }
}
