//! The local ciphers. Each stores a random nonce followed by the ciphertext.

use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cipher::{
    self, DecryptionContext, PaddedBlockDecryptingKey, PaddedBlockEncryptingKey, UnboundCipherKey,
};
use aws_lc_rs::error::Unspecified;
use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::{Aead, KeyInit};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cipher {
    AesCbc,
    AesGcm,
    Secretbox,
}

impl Cipher {
    /// The provider's name in the configuration and in stored values.
    pub fn name(self) -> &'static str {
        match self {
            Self::AesCbc => "aescbc",
            Self::AesGcm => "aesgcm",
            Self::Secretbox => "secretbox",
        }
    }

    /// Valid key lengths, in bytes.
    pub fn key_lengths(self) -> &'static [usize] {
        match self {
            Self::AesCbc | Self::AesGcm => &[16, 24, 32],
            Self::Secretbox => &[32],
        }
    }

    /// `path` is the object's key in the store. Only AES-GCM binds the value to it.
    pub fn encrypt(self, key: &[u8], path: &[u8], plain: &[u8]) -> Result<Vec<u8>, Unspecified> {
        match self {
            Self::AesCbc => {
                let mut data = plain.to_vec();
                let context = PaddedBlockEncryptingKey::cbc_pkcs7(cbc_key(key)?)?.encrypt(&mut data)?;
                Ok([<&[u8]>::try_from(&context)?, &data].concat())
            }
            Self::AesGcm => {
                let (nonce, mut data) = (random::<12>()?, plain.to_vec());
                gcm_key(key)?.seal_in_place_append_tag(
                    Nonce::assume_unique_for_key(nonce),
                    Aad::from(path),
                    &mut data,
                )?;
                Ok([&nonce[..], &data].concat())
            }
            Self::Secretbox => {
                let nonce = random::<24>()?;
                let data = secretbox_key(key)?
                    .encrypt(&nonce.into(), plain)
                    .map_err(|_| Unspecified)?;
                Ok([&nonce[..], &data].concat())
            }
        }
    }

    pub fn decrypt(self, key: &[u8], path: &[u8], stored: &[u8]) -> Result<Vec<u8>, Unspecified> {
        match self {
            Self::AesCbc => {
                let (iv, data) = stored.split_first_chunk::<16>().ok_or(Unspecified)?;
                if data.is_empty() || !data.len().is_multiple_of(16) {
                    return Err(Unspecified);
                }
                let key = PaddedBlockDecryptingKey::cbc_pkcs7(cbc_key(key)?)?;
                Ok(key
                    .decrypt(&mut data.to_vec(), DecryptionContext::Iv128(iv.into()))?
                    .to_vec())
            }
            Self::AesGcm => {
                let (nonce, data) = stored.split_first_chunk::<12>().ok_or(Unspecified)?;
                let nonce = Nonce::assume_unique_for_key(*nonce);
                Ok(gcm_key(key)?
                    .open_in_place(nonce, Aad::from(path), &mut data.to_vec())?
                    .to_vec())
            }
            Self::Secretbox => {
                let (nonce, data) = stored.split_first_chunk::<24>().ok_or(Unspecified)?;
                secretbox_key(key)?
                    .decrypt(nonce.into(), data)
                    .map_err(|_| Unspecified)
            }
        }
    }
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], Unspecified> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes)?;
    Ok(bytes)
}

fn cbc_key(key: &[u8]) -> Result<UnboundCipherKey, Unspecified> {
    let algorithm = match key.len() {
        16 => &cipher::AES_128,
        24 => &cipher::AES_192,
        _ => &cipher::AES_256,
    };
    UnboundCipherKey::new(algorithm, key)
}

fn gcm_key(key: &[u8]) -> Result<LessSafeKey, Unspecified> {
    let algorithm = match key.len() {
        16 => &aead::AES_128_GCM,
        24 => &aead::AES_192_GCM,
        _ => &aead::AES_256_GCM,
    };
    UnboundKey::new(algorithm, key).map(LessSafeKey::new)
}

fn secretbox_key(key: &[u8]) -> Result<XSalsa20Poly1305, Unspecified> {
    XSalsa20Poly1305::new_from_slice(key).map_err(|_| Unspecified)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_with_fresh_nonces_and_rejects_truncation() {
        for cipher in [Cipher::AesCbc, Cipher::AesGcm, Cipher::Secretbox] {
            for length in cipher.key_lengths() {
                let key = vec![7; *length];
                let stored = cipher.encrypt(&key, b"/a", b"plain").unwrap();
                assert_ne!(stored, cipher.encrypt(&key, b"/a", b"plain").unwrap());
                assert_eq!(cipher.decrypt(&key, b"/a", &stored).unwrap(), b"plain");
                assert_eq!(
                    cipher.decrypt(&key, b"/b", &stored).is_err(),
                    cipher == Cipher::AesGcm
                );
                for end in 0..stored.len() {
                    assert!(cipher.decrypt(&key, b"/a", &stored[..end]).is_err());
                }
            }
        }
    }
}
