//! The encodings of private keys.
//!
//! Keys are written as upstream writes them, because some clients take the algorithm from the PEM label and assume
//! RSA for `PRIVATE KEY`.

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{KeyPair, PublicKeyData};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use x509_parser::asn1_rs::{Any, Class, FromDer, Header, Length, Tag, ToDer};

const PEM_LINE_BYTES: usize = 48;

/// The first private key of a PEM text, in PKCS #8, PKCS #1 or SEC 1. Other blocks are skipped.
///
/// # Errors
/// The text has no private key of a supported algorithm.
pub fn parse_key(pem: &str) -> Result<KeyPair, rcgen::Error> {
    // rcgen reads only the first block, but tolerates indentation.
    KeyPair::from_pem(pem).or_else(|error| {
        let der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| error)?;
        KeyPair::try_from(der.secret_der())
    })
}

/// A key as PEM: SEC 1 with the named curve for ECDSA, PKCS #1 for RSA, and PKCS #8 for other algorithms.
pub fn render_key(key: &KeyPair) -> String {
    let (label, der) = traditional(key).unwrap_or_else(|| ("PRIVATE KEY", key.serialize_der()));
    let lines = der
        .chunks(PEM_LINE_BYTES)
        .map(|line| BASE64_STANDARD.encode(line) + "\n");
    format!(
        "-----BEGIN {label}-----\n{}-----END {label}-----\n",
        String::from_iter(lines)
    )
}

/// A key as PKCS #8, for libraries that read nothing else.
pub fn pkcs8_of(key: &KeyPair) -> PrivatePkcs8KeyDer<'static> {
    let wrapped = || {
        let (_, inner) = traditional(key)?;
        let info = key.subject_public_key_info();
        let version = element(Class::Universal, Tag::Integer, &[0]);
        let algorithm = sequence(&[fields(&info)?.first()?.data]);
        Some(sequence(&[
            &version,
            &algorithm,
            &element(Class::Universal, Tag::OctetString, &inner),
        ]))
    };
    wrapped().unwrap_or_else(|| key.serialize_der()).into()
}

/// The label and the DER of a key in its algorithm's own encoding, if there is one.
fn traditional(key: &KeyPair) -> Option<(&'static str, Vec<u8>)> {
    let stored = key.serialized_der();
    let inner = match PrivateKeyDer::try_from(stored).ok()? {
        PrivateKeyDer::Pkcs8(_) => fields(stored)?.get(2)?.data,
        _ => stored,
    };
    let info = key.subject_public_key_info();
    let [algorithm, public] = <[Any<'_>; 2]>::try_from(fields(&info)?).ok()?;
    let (parameters, _oid) = Any::from_der(algorithm.data).ok()?;
    match Any::from_der(parameters).ok()?.1.tag() {
        Tag::Null => Some(("RSA PRIVATE KEY", inner.to_vec())),
        // Within PKCS #8, the curve and the public key may be left out (RFC 5915).
        Tag::Oid => {
            let public = element(Class::Universal, Tag::BitString, public.data);
            let der = sequence(&[
                &element(Class::Universal, Tag::Integer, &[1]),
                &element(Class::Universal, Tag::OctetString, fields(inner)?.get(1)?.data),
                &element(Class::ContextSpecific, Tag(0), parameters),
                &element(Class::ContextSpecific, Tag(1), &public),
            ]);
            Some(("EC PRIVATE KEY", der))
        }
        _ => None,
    }
}

/// The elements of a DER sequence.
fn fields(der: &[u8]) -> Option<Vec<Any<'_>>> {
    let (mut rest, mut fields) = (Any::from_der(der).ok()?.1.data, Vec::new());
    while !rest.is_empty() {
        let (after, field) = Any::from_der(rest).ok()?;
        fields.push(field);
        rest = after;
    }
    Some(fields)
}

fn sequence(fields: &[&[u8]]) -> Vec<u8> {
    element(Class::Universal, Tag::Sequence, &fields.concat())
}

/// Encodes one element. Context-specific tags are explicit.
fn element(class: Class, tag: Tag, contents: &[u8]) -> Vec<u8> {
    let is_constructed = class == Class::ContextSpecific || tag == Tag::Sequence;
    let header = Header::new(class, is_constructed, tag, Length::Definite(contents.len()));
    let encoded = Any::new(header, contents).to_der_vec();
    encoded.expect("writing to a vector cannot fail")
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::*;

    fn openssl(arguments: &str, input: &str) -> String {
        let mut child = Command::new("openssl")
            .args(arguments.split(' '))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "openssl {arguments}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn converts_between_encodings_as_openssl_does() {
        for (algorithm, label) in [
            (&rcgen::PKCS_ECDSA_P256_SHA256, "EC PRIVATE KEY"),
            (&rcgen::PKCS_ECDSA_P384_SHA384, "EC PRIVATE KEY"),
            (&rcgen::PKCS_ECDSA_P521_SHA512, "EC PRIVATE KEY"),
            (&rcgen::PKCS_RSA_SHA256, "RSA PRIVATE KEY"),
        ] {
            let key = KeyPair::generate_for(algorithm).unwrap();
            let expected = openssl("pkey -traditional", &key.serialize_pem());
            assert!(expected.starts_with(&format!("-----BEGIN {label}-----\n")));
            assert_eq!(render_key(&key), expected);
            let parsed = parse_key(&expected).unwrap();
            assert_eq!(render_key(&parsed), expected);
            let wrapped = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8_of(&parsed), algorithm).unwrap();
            assert_eq!(openssl("pkey -traditional", &wrapped.serialize_pem()), expected);
        }
    }

    #[test]
    fn ed25519_stays_pkcs8() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        assert_eq!(render_key(&key), key.serialize_pem());
        assert_eq!(pkcs8_of(&key).secret_pkcs8_der(), key.serialized_der());
    }

    #[test]
    fn skips_curve_parameters_before_the_key() {
        let pem = openssl("ecparam -name prime256v1 -genkey", "");
        assert!(pem.starts_with("-----BEGIN EC PARAMETERS-----"));
        assert!(pem.ends_with(&render_key(&parse_key(&pem).unwrap())));
        assert!(parse_key(pem.split("-----BEGIN EC PRIVATE").next().unwrap()).is_err());
    }
}
