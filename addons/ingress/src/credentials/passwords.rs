//! Reads htpasswd files and checks passwords against them.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use sha1::Sha1;

use crate::limits::{BCRYPT_COST_MAX, PASSWORD_BYTES_MAX};

const MD5_PREFIXES: [&str; 2] = ["$apr1$", "$1$"];
const SHA1_BYTES: usize = 20;

#[derive(Debug)]
enum Hash {
    Bcrypt(String),
    Md5 {
        prefix: &'static str,
        salt: String,
        sum: String,
    },
    /// The sum, followed by the salt.
    Sha1(Vec<u8>),
    Plain(String),
}

impl Hash {
    fn parse(text: &str) -> Option<Self> {
        if let Some(prefix) = MD5_PREFIXES.into_iter().find(|prefix| text.starts_with(prefix)) {
            let (salt, sum) = text[prefix.len()..]
                .split_once('$')
                .filter(|(salt, _)| salt.len() <= 8)?;
            return Some(Self::Md5 {
                prefix,
                salt: salt.to_owned(),
                sum: sum.to_owned(),
            });
        }
        if let Some(sum) = text.strip_prefix("{SHA}").or(text.strip_prefix("{SSHA}")) {
            return STANDARD
                .decode(sum)
                .ok()
                .filter(|sum| sum.len() >= SHA1_BYTES)
                .map(Self::Sha1);
        }
        if let Some(password) = text.strip_prefix("{PLAIN}") {
            return Some(Self::Plain(password.to_owned()));
        }
        let parts = text
            .is_ascii()
            .then(|| text.parse::<bcrypt::HashParts>().ok())??;
        (parts.get_cost() <= BCRYPT_COST_MAX).then(|| Self::Bcrypt(text.to_owned()))
    }

    fn matches(&self, password: &[u8]) -> bool {
        match self {
            Self::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            Self::Md5 { prefix, salt, sum } => is_equal(&md5_crypt(password, prefix, salt), sum.as_bytes()),
            Self::Sha1(bytes) => {
                let (sum, salt) = bytes.split_at(SHA1_BYTES);
                is_equal(
                    &Sha1::new().chain_update(password).chain_update(salt).finalize(),
                    sum,
                )
            }
            Self::Plain(expected) => is_equal(password, expected.as_bytes()),
        }
    }
}

/// Whether `value` has the form of a password hash.
pub fn is_hash(value: &[u8]) -> bool {
    let prefixes = ["$apr1$", "$1$", "$2", "$5$", "$6$", "{SHA}", "{SSHA}", "{PLAIN}"];
    value.len() <= PASSWORD_BYTES_MAX && prefixes.iter().any(|prefix| value.starts_with(prefix.as_bytes()))
}

fn fingerprint(bytes: &[u8]) -> [u8; 32] {
    <sha2::Sha256 as sha2::Digest>::digest(bytes).into()
}

/// Compares digests, so that the time reveals nothing about a common prefix.
fn is_equal(a: &[u8], b: &[u8]) -> bool {
    fingerprint(a) == fingerprint(b)
}

#[derive(Debug)]
struct User {
    hash: Hash,
    /// Of the password that last matched. Hashing it again for each request would be slow by design.
    accepted: Mutex<Option<[u8; 32]>>,
}

#[derive(Debug, Default)]
pub struct Passwords {
    users: HashMap<Vec<u8>, User>,
    /// The number of the first line that was left out.
    pub unusable_line: Option<usize>,
}

impl Passwords {
    /// Of two lines for one user, the first counts.
    pub fn parse(file: &[u8]) -> Self {
        let (mut passwords, text) = (Self::default(), String::from_utf8_lossy(file));
        let lines = text
            .trim_start_matches('\u{feff}')
            .lines()
            .map(str::trim)
            .zip(1..);
        for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
            let mut fields = line.split(':');
            match fields.next().zip(fields.next().and_then(Hash::parse)) {
                Some((name, hash)) => {
                    let user = User {
                        hash,
                        accepted: Mutex::default(),
                    };
                    passwords.users.entry(name.into()).or_insert(user);
                }
                None => _ = passwords.unusable_line.get_or_insert(number),
            }
        }
        passwords
    }

    /// The answer, if it needs no hashing.
    pub fn recall(&self, name: &[u8], password: &[u8]) -> Option<bool> {
        match self
            .users
            .get(name)
            .filter(|_| password.len() <= PASSWORD_BYTES_MAX)
        {
            Some(user) => (*user.accepted.lock() == Some(fingerprint(password))).then_some(true),
            None => Some(false),
        }
    }

    /// May take a large part of a second.
    pub fn check(&self, name: &[u8], password: &[u8]) -> bool {
        self.recall(name, password).unwrap_or_else(|| {
            let user = self.users.get(name).filter(|user| user.hash.matches(password));
            user.inspect(|user| *user.accepted.lock() = Some(fingerprint(password)))
                .is_some()
        })
    }
}

/// The MD5-based crypt of FreeBSD. Apache's differs only in its prefix.
fn md5_crypt(password: &[u8], prefix: &str, salt: &str) -> Vec<u8> {
    let salt = salt.as_bytes();
    let digest = |parts: &[&[u8]]| -> [u8; 16] { Md5::digest(parts.concat()).into() };
    let filler = Vec::from_iter(
        digest(&[password, salt, password])
            .into_iter()
            .cycle()
            .take(password.len()),
    );
    let bits =
        std::iter::successors(Some(password.len()), |bits| Some(bits >> 1)).take_while(|bits| *bits > 0);
    let marks = Vec::from_iter(bits.map(|bits| if bits & 1 == 1 { 0 } else { password[0] }));
    let mut sum = digest(&[password, prefix.as_bytes(), salt, &filler, &marks]);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 {
            (password, &sum[..])
        } else {
            (&sum[..], password)
        };
        let salt = if round % 3 == 0 { &[] } else { salt };
        sum = digest(&[first, salt, if round % 7 == 0 { &[] } else { password }, last]);
    }
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const GROUPS: [&[usize]; 6] = [
        &[0, 6, 12],
        &[1, 7, 13],
        &[2, 8, 14],
        &[3, 9, 15],
        &[4, 10, 5],
        &[11],
    ];
    let encode = |group: &[usize]| {
        let bits = group
            .iter()
            .fold(0, |bits, index| bits << 8 | usize::from(sum[*index]));
        (0..=group.len()).map(move |digit| ALPHABET[bits >> (6 * digit) & 63])
    };
    GROUPS.into_iter().flat_map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes were made by Apache's `htpasswd` and by `openssl passwd -1`.
    #[test]
    fn accepts_only_the_right_password_in_each_format() {
        for (hash, password) in [
            ("$apr1$SDamUgIf$7dl752.7nEZ3Pzfj6K.sM1", "pass:wörd"),
            ("{SHA}NMfTLf4kql4x98PMVl16orqGin0=", "pass:wörd"),
            (
                "$2y$04$L5faaM94/Zwp2n3AU5d83uLHOCFRYZhK77SRyrwFGNK/qSHX1ZsS2",
                "pass:wörd",
            ),
            (
                "$1$abc$hKIH1FjFzJL1epdacp/ee.",
                "a long password of more than 16 bytes",
            ),
            ("{PLAIN}secret", "secret"),
        ] {
            let passwords =
                Passwords::parse(format!("\u{feff}# users\r\n\r\nu:{hash}:comment\r\n").as_bytes());
            assert_eq!(passwords.unusable_line, None, "{hash}");
            assert_eq!(passwords.recall(b"u", password.as_bytes()), None);
            assert!(passwords.check(b"u", password.as_bytes()), "{hash}");
            assert_eq!(passwords.recall(b"u", password.as_bytes()), Some(true));
            assert!(
                !passwords.check(b"u", b"") && !passwords.check(b"u", hash.as_bytes()),
                "{hash}"
            );
            assert!(!passwords.check(b"v", password.as_bytes()));
        }
    }

    #[test]
    fn reports_unsupported_and_costly_hashes() {
        let costly = "u:$2y$31$L5faaM94/Zwp2n3AU5d83uLHOCFRYZhK77SRyrwFGNK/qSHX1ZsS2";
        for line in [
            costly,
            "u:secret",
            "u:",
            "u",
            "u:$6$salt$sum",
            "u:{SHA}AA==",
            "u:$2y$04$éééééééééééééééééééééééééé.",
        ] {
            let passwords = Passwords::parse(format!("a:{{PLAIN}}a\n{line}").as_bytes());
            assert_eq!(passwords.unusable_line, Some(2), "{line}");
            assert!(passwords.check(b"a", b"a") && !passwords.check(b"u", b"secret"));
        }
    }
}
