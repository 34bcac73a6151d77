//! AES-256-GCM for key material that travels through the API, in the format of upstream's `kubeadm-certs` Secret.

use anyhow::{Context, ensure};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest, Sha256};

/// A 256-bit key; in text form, 64 hex digits.
#[derive(Clone)]
pub struct Key([u8; 32]);

impl std::str::FromStr for Key {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        ensure!(
            text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit()),
            "the certificate key must be 64 hex digits"
        );
        let mut key = [0; 32];
        for (index, byte) in key.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * index..][..2], 16)?;
        }
        Ok(Self(key))
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(redacted)")
    }
}

impl Key {
    pub fn generate() -> Self {
        Self(rand::random())
    }

    /// Derives a key from a high-entropy secret.
    pub fn derive(purpose: &str, secret: &[u8]) -> Self {
        Self(
            Sha256::new()
                .chain_update(purpose)
                .chain_update(secret)
                .finalize()
                .into(),
        )
    }

    pub fn reveal(&self) -> String {
        hex::encode(self.0)
    }

    fn cipher(&self) -> anyhow::Result<LessSafeKey> {
        Ok(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.0)?))
    }

    /// Returns nonce, ciphertext and tag.
    pub fn seal(&self, text: &str) -> anyhow::Result<Vec<u8>> {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let mut data = text.as_bytes().to_vec();
        self.cipher()?.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::empty(),
            &mut data,
        )?;
        Ok([&nonce[..], &data].concat())
    }

    /// Reverses [`Key::seal`].
    pub fn open(&self, sealed: &[u8]) -> anyhow::Result<String> {
        let (nonce, data) = sealed
            .split_first_chunk()
            .context("the encrypted data is truncated")?;
        let mut data = data.to_vec();
        let opened =
            self.cipher()?
                .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut data);
        Ok(String::from_utf8(
            opened.ok().context("message authentication failed")?.to_vec(),
        )?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_key_opens() {
        let key = Key::generate();
        let sealed = key.seal("text").unwrap();
        assert_eq!(
            key.reveal().parse::<Key>().unwrap().open(&sealed).unwrap(),
            "text"
        );
        assert!(Key::generate().open(&sealed).is_err());
        assert!(key.open(&sealed[..5]).is_err());
        assert!("é".repeat(32).parse::<Key>().is_err());
    }
}
