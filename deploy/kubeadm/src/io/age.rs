//! The age file format, version 1, with X25519 keys. The primitives are those of aws-lc-rs.

use std::io::{BufRead, BufReader, Read, Write};

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};
use aws_lc_rs::{hkdf, hmac};
use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD as BASE64;
use bech32::primitives::decode::CheckedHrpstring;
use bech32::{Bech32, Hrp};
use serde::{Deserialize, Serialize};

/// The first line of every file.
pub(crate) const MAGIC: &str = "age-encryption.org/v1\n";
const RECIPIENT_PREFIX: &str = "age";
const IDENTITY_PREFIX: &str = "age-secret-key-";
const HEADER_BYTES_MAX: u64 = 64 << 10;
const BODY_COLUMNS: usize = 64;
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;

type FileKey = [u8; 16];

/// No message quotes its input, which may be a private key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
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

/// A public key.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Recipient([u8; 32]);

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
        bech32::encode::<Bech32>(Hrp::parse_unchecked(RECIPIENT_PREFIX), &recipient.0)
            .expect("a key is short enough")
    }
}

/// A private key.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Identity([u8; 32]);

impl Identity {
    pub(crate) fn generate() -> Self {
        Self(rand::random())
    }

    /// The keys of an identity file.
    pub(crate) fn parse_file(text: &str) -> Result<Vec<Self>, Error> {
        let lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let keys: Option<Vec<_>> = lines
            .map(|line| decode_key(line, IDENTITY_PREFIX).map(Self))
            .collect();
        keys.filter(|keys| !keys.is_empty()).ok_or(Error::InvalidIdentity)
    }

    pub(crate) fn recipient(&self) -> Recipient {
        let public = self
            .private()
            .compute_public_key()
            .expect("every X25519 key has a public key");
        Recipient(public.as_ref().try_into().expect("X25519 keys have 32 bytes"))
    }

    fn private(&self) -> PrivateKey {
        PrivateKey::from_private_key(&X25519, &self.0).expect("any 32 bytes are an X25519 key")
    }

    /// The cipher of a stanza. `None` if the peer is a point of low order.
    fn wrapping_cipher(&self, peer: Recipient, [share, recipient]: [Recipient; 2]) -> Option<LessSafeKey> {
        let salt = [share.0, recipient.0].concat();
        agreement::agree(
            &self.private(),
            UnparsedPublicKey::new(&X25519, peer.0),
            (),
            |secret| Ok(cipher(&derive(secret, &salt, "age-encryption.org/v1/X25519"))),
        )
        .ok()
    }

    fn unwrap_key(&self, stanza: &Stanza) -> Option<FileKey> {
        let cipher = self.wrapping_cipher(stanza.share, [stanza.share, self.recipient()])?;
        let mut body = stanza.body;
        let key = cipher
            .open_in_place(nonce(0, false), Aad::empty(), &mut body)
            .ok()?;
        FileKey::try_from(&*key).ok()
    }
}

/// Encrypts a stream so that each recipient can decrypt it.
pub(crate) fn encrypt(
    recipients: &[Recipient],
    input: impl Read,
    mut output: impl Write,
) -> Result<(), Error> {
    assert!(!recipients.is_empty(), "nobody could decrypt the file");
    let (file_key, salt): (FileKey, [u8; 16]) = rand::random();
    let mut header = MAGIC.to_owned();
    for recipient in recipients {
        let ephemeral = Identity::generate();
        let (share, mut body) = (ephemeral.recipient(), file_key.to_vec());
        let wrapping = ephemeral.wrapping_cipher(*recipient, [share, *recipient]);
        seal(
            &wrapping.ok_or(Error::InvalidRecipient)?,
            nonce(0, false),
            &mut body,
        );
        header += &format!("-> X25519 {}\n{}\n", BASE64.encode(share.0), BASE64.encode(body));
    }
    header += "---";
    let mac = hmac::sign(&header_key(&file_key), header.as_bytes());
    writeln!(output, "{header} {}", BASE64.encode(mac))?;
    output.write_all(&salt)?;
    let cipher = cipher(&derive(&file_key, &salt, "payload"));
    for_each_chunk(BufReader::new(input), CHUNK_BYTES, |index, is_last, chunk| {
        seal(&cipher, nonce(index, is_last), chunk);
        Ok(output.write_all(chunk)?)
    })
}

/// Decrypts a stream. After an error, the output is incomplete and must be discarded.
pub(crate) fn decrypt(
    identities: &[Identity],
    input: impl Read,
    mut output: impl Write,
) -> Result<(), Error> {
    let mut input = BufReader::new(input);
    let header = Header::read((&mut input).take(HEADER_BYTES_MAX)).ok_or(Error::DamagedHeader)?;
    let unwrap_key = |stanza| identities.iter().find_map(|identity| identity.unwrap_key(stanza));
    let file_key = header
        .stanzas
        .iter()
        .find_map(unwrap_key)
        .ok_or(Error::WrongKey)?;
    hmac::verify(&header_key(&file_key), header.text.as_bytes(), &header.mac)
        .map_err(|_| Error::DamagedHeader)?;
    let mut salt = [0; 16];
    input.read_exact(&mut salt).map_err(|_| Error::DamagedPayload)?;
    let cipher = cipher(&derive(&file_key, &salt, "payload"));
    for_each_chunk(
        input,
        CHUNK_BYTES + TAG_BYTES,
        |index, is_last, chunk| match cipher.open_in_place(nonce(index, is_last), Aad::empty(), chunk) {
            Ok(plain) if index == 0 || !plain.is_empty() => Ok(output.write_all(plain)?),
            _ => Err(Error::DamagedPayload),
        },
    )
}

/// The file key, encrypted for one recipient.
struct Stanza {
    share: Recipient,
    body: [u8; 32],
}

struct Header {
    /// What the MAC covers.
    text: String,
    /// Without those of other key types.
    stanzas: Vec<Stanza>,
    mac: [u8; 32],
}

impl Header {
    fn read(mut input: impl BufRead) -> Option<Self> {
        let mut next_line = || {
            let mut line = String::new();
            input.read_line(&mut line).ok()?;
            line.ends_with('\n').then_some(line)
        };
        let decode = |line: &str| <[u8; 32]>::try_from(BASE64.decode(line.strip_suffix('\n')?).ok()?).ok();
        let (mut text, mut stanzas) = (next_line().filter(|line| line == MAGIC)?, Vec::new());
        loop {
            let line = next_line()?;
            if let Some(mac) = line.strip_prefix("--- ") {
                return Some(Self {
                    text: text + "---",
                    stanzas,
                    mac: decode(mac)?,
                });
            }
            let mut body = next_line()?;
            if let Some(share) = line.strip_prefix("-> ")?.strip_prefix("X25519 ") {
                stanzas.push(Stanza {
                    share: Recipient(decode(share)?),
                    body: decode(&body)?,
                });
            }
            text += &line;
            while body.len() > BODY_COLUMNS {
                text += &std::mem::replace(&mut body, next_line()?);
            }
            text += &body;
        }
    }
}

/// Passes each chunk with its index and whether it is the last. An empty input has one empty chunk.
fn for_each_chunk(
    mut input: impl BufRead,
    chunk_bytes: usize,
    mut handle: impl FnMut(u64, bool, &mut Vec<u8>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES + TAG_BYTES);
    for index in 0.. {
        chunk.clear();
        (&mut input).take(chunk_bytes as u64).read_to_end(&mut chunk)?;
        let is_last = input.fill_buf()?.is_empty();
        handle(index, is_last, &mut chunk)?;
        if is_last {
            break;
        }
    }
    Ok(())
}

fn decode_key(text: &str, prefix: &str) -> Option<[u8; 32]> {
    let parsed = CheckedHrpstring::new::<Bech32>(text).ok()?;
    let key = Vec::from_iter(parsed.byte_iter()).try_into().ok();
    key.filter(|_| parsed.hrp().to_lowercase() == prefix)
}

fn derive(secret: &[u8], salt: &[u8], label: &str) -> [u8; 32] {
    let mut key = [0; 32];
    hkdf::Salt::new(hkdf::HKDF_SHA256, salt)
        .extract(secret)
        .expand(&[label.as_bytes()], hkdf::HKDF_SHA256)
        .and_then(|material| material.fill(&mut key))
        .expect("the key is as long as the hash");
    key
}

fn header_key(file_key: &FileKey) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &derive(file_key, &[], "header"))
}

fn cipher(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).expect("the key has 32 bytes"))
}

fn seal(cipher: &LessSafeKey, nonce: Nonce, data: &mut Vec<u8>) {
    cipher
        .seal_in_place_append_tag(nonce, Aad::empty(), data)
        .expect("a chunk is short enough");
}

fn nonce(index: u64, is_last: bool) -> Nonce {
    let mut bytes = [0; 12];
    bytes[3..11].copy_from_slice(&index.to_be_bytes());
    bytes[11] = is_last.into();
    Nonce::assume_unique_for_key(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let text = include_str!("../../testdata/age-key.txt");
        let identity = &Identity::parse_file(text).unwrap()[0];
        assert!(text.contains(&String::from(identity.recipient())));
        let plain = decrypted(identity, include_bytes!("../../testdata/zeros.age")).unwrap();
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
    fn refuses_a_recipient_of_low_order() {
        assert!(matches!(
            encrypt(&[Recipient([0; 32])], &b""[..], Vec::new()),
            Err(Error::InvalidRecipient)
        ));
    }
}
