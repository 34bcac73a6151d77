//! Files in the age format, and X25519 keys in the form in which kubeadm stores them.

use std::io::{BufReader, ErrorKind, Read, Write};

use age::{DecryptError, Decryptor, Encryptor, x25519};
use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};
use bech32::primitives::decode::CheckedHrpstring;
use bech32::{Bech32, Hrp};
use serde::{Deserialize, Serialize};

/// The first line of every file.
pub const MAGIC: &str = "age-encryption.org/v1\n";
const RECIPIENT_PREFIX: &str = "age";
const IDENTITY_PREFIX: &str = "age-secret-key-";
const HEADER_BYTES_MAX: u64 = 64 << 10;

/// No message quotes its input, which may be a private key.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("a recipient must be an X25519 public key, 'age1...', as 'age-keygen -y' prints it")]
    InvalidRecipient,
    #[error("expected unencrypted 'AGE-SECRET-KEY-1...' lines, as age-keygen writes them")]
    InvalidIdentity,
    #[error("it was encrypted for another key")]
    WrongKey,
    #[error("its age header is damaged")]
    DamagedHeader,
    #[error("it is damaged or incomplete")]
    DamagedPayload,
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl From<DecryptError> for Error {
    fn from(error: DecryptError) -> Self {
        match error {
            DecryptError::NoMatchingKeys => Self::WrongKey,
            _ => Self::DamagedHeader,
        }
    }
}

/// A public key.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Recipient([u8; 32]);

impl Recipient {
    /// `None` for a point of low order, on which the library panics. Any node could publish one as its ticket.
    #[expect(deprecated, reason = "stored tickets and backup targets hold X25519 keys")]
    fn to_library(self) -> Option<x25519::Recipient> {
        let trial = PrivateKey::generate(&X25519).ok()?;
        agreement::agree(&trial, UnparsedPublicKey::new(&X25519, self.0), (), |_| Ok(())).ok()?;
        String::from(self).parse().ok()
    }
}

impl std::str::FromStr for Recipient {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        decode_key(text, RECIPIENT_PREFIX)
            .map(Self)
            .ok_or(Error::InvalidRecipient)
    }
}

impl TryFrom<String> for Recipient {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        text.parse()
    }
}

impl From<Recipient> for String {
    fn from(recipient: Recipient) -> Self {
        encode_key(&recipient.0, RECIPIENT_PREFIX)
    }
}

/// A private key.
#[derive(Clone, Deserialize, Serialize)]
pub struct Identity([u8; 32]);

impl Identity {
    pub fn generate() -> Self {
        Self(rand::random())
    }

    /// The keys of an identity file.
    pub fn parse_file(text: &str) -> Result<Vec<Self>, Error> {
        let lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let keys: Option<Vec<_>> = lines
            .map(|line| decode_key(line, IDENTITY_PREFIX).map(Self))
            .collect();
        keys.filter(|keys| !keys.is_empty()).ok_or(Error::InvalidIdentity)
    }

    pub fn recipient(&self) -> Recipient {
        self.to_library()
            .to_public()
            .to_string()
            .parse()
            .expect("the library writes valid keys")
    }

    fn to_library(&self) -> x25519::Identity {
        encode_key(&self.0, IDENTITY_PREFIX)
            .to_uppercase()
            .parse()
            .expect("any 32 bytes are an X25519 key")
    }
}

/// Encrypts a stream so that each recipient can decrypt it.
pub fn encrypt(recipients: &[Recipient], mut input: impl Read, output: impl Write) -> Result<(), Error> {
    let keys: Option<Vec<_>> = recipients
        .iter()
        .map(|recipient| recipient.to_library())
        .collect();
    let encryptor = keys.and_then(|keys| Encryptor::with_recipients(keys.iter().map(|key| key as _)).ok());
    let mut encrypted = encryptor.ok_or(Error::InvalidRecipient)?.wrap_output(output)?;
    std::io::copy(&mut input, &mut encrypted)?;
    Ok(encrypted.finish().map(drop)?)
}

/// Decrypts a stream. After an error, the output is incomplete and must be discarded.
pub fn decrypt(identities: &[Identity], mut input: impl Read, mut output: impl Write) -> Result<(), Error> {
    // The library would read a header of any length.
    let mut start = Vec::new();
    (&mut input).take(HEADER_BYTES_MAX).read_to_end(&mut start)?;
    Decryptor::new_buffered(start.as_slice())?;
    let keys = Vec::from_iter(identities.iter().map(Identity::to_library));
    let mut plain = Decryptor::new_buffered(BufReader::new(start.chain(input)))?
        .decrypt(keys.iter().map(|key| key as _))?;
    match std::io::copy(&mut plain, &mut output) {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => {
            Err(Error::DamagedPayload)
        }
        outcome => Ok(outcome.map(drop)?),
    }
}

fn encode_key(key: &[u8; 32], prefix: &str) -> String {
    bech32::encode::<Bech32>(Hrp::parse_unchecked(prefix), key).expect("a key is short enough")
}

fn decode_key(text: &str, prefix: &str) -> Option<[u8; 32]> {
    let parsed = CheckedHrpstring::new::<Bech32>(text).ok()?;
    let key = Vec::from_iter(parsed.byte_iter()).try_into().ok();
    key.filter(|_| parsed.hrp().to_lowercase() == prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: usize = 64 << 10;
    const TAG_BYTES: usize = 16;

    fn encrypted(recipients: &[Recipient], plain: &[u8]) -> Vec<u8> {
        let mut file = Vec::new();
        encrypt(recipients, plain, &mut file).unwrap();
        file
    }

    fn decrypted(identity: &Identity, file: &[u8]) -> Result<Vec<u8>, Error> {
        let mut plain = Vec::new();
        decrypt(std::slice::from_ref(identity), file, &mut plain).map(|()| plain)
    }

    /// The age program encrypted 65,537 zeros for an SSH RSA key and for this throwaway key.
    #[test]
    fn decrypts_a_file_of_the_age_program() {
        let text = include_str!("../../../testdata/age-key.txt");
        let identity = &Identity::parse_file(text).unwrap()[0];
        assert!(text.contains(&String::from(identity.recipient())));
        let plain = decrypted(identity, include_bytes!("../../../testdata/zeros.age")).unwrap();
        assert!(plain == vec![0; CHUNK_BYTES + 1]);
    }

    #[test]
    fn only_recipients_decrypt_at_any_length() {
        let [first, second, other] = [(); 3].map(|()| Identity::generate());
        for length in [
            0,
            1,
            CHUNK_BYTES - 1,
            CHUNK_BYTES,
            CHUNK_BYTES + 1,
            2 * CHUNK_BYTES,
        ] {
            let plain = vec![7; length];
            let file = encrypted(&[first.recipient(), second.recipient()], &plain);
            assert!(
                decrypted(&first, &file).unwrap() == plain && decrypted(&second, &file).unwrap() == plain
            );
            assert!(matches!(decrypted(&other, &file), Err(Error::WrongKey)));
        }
    }

    #[test]
    fn detects_changed_missing_and_extra_bytes() {
        let identity = Identity::generate();
        let file = encrypted(&[identity.recipient(), Identity::generate().recipient()], b"text");
        for index in 0..file.len() {
            let mut changed = file.clone();
            changed[index] ^= 1;
            assert!(decrypted(&identity, &changed).is_err(), "{index}");
            assert!(decrypted(&identity, &file[..index]).is_err(), "{index}");
        }
        let file = encrypted(&[identity.recipient()], &vec![0; 2 * CHUNK_BYTES]);
        assert!(decrypted(&identity, &file[..file.len() - CHUNK_BYTES - TAG_BYTES]).is_err());
        assert!(decrypted(&identity, &[&file[..], &[0]].concat()).is_err());
    }

    #[test]
    fn refuses_an_endless_header() {
        let endless = MAGIC.as_bytes().chain(&b"-> "[..]).chain(std::io::repeat(b'a'));
        assert!(matches!(
            decrypt(&[], endless, Vec::new()),
            Err(Error::DamagedHeader)
        ));
    }

    #[test]
    fn refuses_a_recipient_of_low_order() {
        assert!(matches!(
            encrypt(&[Recipient([0; 32])], &b""[..], Vec::new()),
            Err(Error::InvalidRecipient)
        ));
    }
}
