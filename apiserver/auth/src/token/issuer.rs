//! Signs tokens.

use serde_json::Value;

use super::claims::Claims;
use super::keys::{KeyError, PrivateKey, PublicKey};

/// Signs tokens with one key, under one name (`--service-account-issuer`).
pub struct Issuer {
    name: String,
    key: PrivateKey,
}

impl Issuer {
    /// `key_pem`: the content of `--service-account-signing-key-file`.
    pub fn new(name: impl Into<String>, key_pem: &[u8]) -> Result<Self, KeyError> {
        Ok(Self {
            name: name.into(),
            key: PrivateKey::from_pem(key_pem)?,
        })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The key that verifies what this issuer signs.
    pub fn public_key(&self) -> &PublicKey {
        &self.key.public
    }

    /// The signed token; the claims get this issuer's name.
    pub fn issue(&self, mut claims: Claims) -> Result<String, KeyError> {
        claims.issuer.clone_from(&self.name);
        self.sign(&claims.to_value())
    }

    /// A signed token with exactly this payload.
    pub fn sign(&self, payload: &Value) -> Result<String, KeyError> {
        keelson_identity::jws::sign(&self.key, payload)
    }
}
