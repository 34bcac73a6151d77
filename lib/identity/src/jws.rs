//! JSON Web Signatures in compact form (RFC 7515).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use crate::keys::{KeyError, PrivateKey, PublicKey};

/// A token with this payload, signed by `key`.
pub fn sign(key: &PrivateKey, payload: &impl serde::Serialize) -> Result<String, KeyError> {
    let header = json!({"alg": key.public.algorithm, "kid": key.public.id});
    let [header, payload] = [header, json!(payload)].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let signed = format!("{header}.{payload}");
    let signature = URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes())?);
    Ok(format!("{signed}.{signature}"))
}

/// A decoded token whose signature has not been verified.
pub struct Jws<'a> {
    pub header: Value,
    pub payload: Value,
    /// The encoded header and payload, which the signature covers.
    pub signed: &'a str,
    /// Still encoded.
    pub signature: &'a str,
}

impl<'a> Jws<'a> {
    /// The key determines the algorithm; the header must agree with it.
    pub fn is_signed_by(&self, key: &PublicKey) -> bool {
        self.header["alg"] == json!(key.algorithm)
            && jsonwebtoken::crypto::verify(
                self.signature,
                self.signed.as_bytes(),
                &key.decoding,
                key.algorithm,
            ) == Ok(true)
    }

    pub fn parse(token: &'a str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;
        let decode = |part: &str| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        Some(Self {
            header: decode(header)?,
            payload: decode(payload)?,
            signed,
            signature,
        })
    }
}
