//! A PKCS #10 request in PEM form, as a CertificateSigningRequest holds it.

#![expect(clippy::disallowed_types, reason = "this is the reader of signing requests")]

use std::net::IpAddr;

use base64::Engine;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::error::X509Error;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::oid_registry::{OID_X509_EXT_SUBJECT_ALT_NAME, Oid};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;

use super::{Subject, SubjectError};

const BEGIN: &[u8] = b"-----BEGIN CERTIFICATE REQUEST-----";
const END: &[u8] = b"-----END CERTIFICATE REQUEST-----";
/// Go's decoder ignores the spare bits of the last character.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);
/// The shortest RSA key whose signatures the library verifies.
const RSA_BITS_MIN: usize = 2048;

/// Why a request cannot be used. Clients see these texts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    #[error("PEM block type must be CERTIFICATE REQUEST")]
    Pem,
    #[error("x509: malformed certificate request: {0}")]
    Malformed(String),
    #[error("x509: malformed certificate request: {0}")]
    Subject(SubjectError),
    #[error("x509: malformed or repeated subject alternative names")]
    AlternativeNames,
    /// The signature is wrong; the text names its scheme.
    #[error("{0}")]
    Signature(&'static str),
    #[error("the request's key size or signature algorithm is not supported")]
    UnsupportedSignature,
}

/// A subject alternative name of a kind that signers write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AlternativeName {
    Dns(String),
    Ip(IpAddr),
    Email(String),
    Uri(String),
}

/// Everything in a request that can reach a certificate.
#[derive(Clone, Debug)]
pub struct SigningRequest {
    der: Vec<u8>,
    subject: Subject,
    alternative_names: Vec<AlternativeName>,
    public_key: Vec<u8>,
}

impl SigningRequest {
    /// Reads the first PEM block. It does not [verify the signature](Self::verify_signature).
    ///
    /// # Errors
    /// The block is no well-formed request.
    pub fn from_pem(pem: &[u8]) -> Result<Self, RequestError> {
        let der = first_block(pem).ok_or(RequestError::Pem)?;
        let request = parse(&der)?;
        let info = &request.certification_request_info;
        let types = info.subject.iter_attributes().map(|one| one.attr_type());
        let extensions = requested_extensions(&request).map(|one| &one.oid);
        if !types.chain(extensions).all(is_readable_by_go) {
            return Err(RequestError::Malformed("invalid object identifier".to_owned()));
        }
        Ok(Self {
            subject: Subject::of_name(&info.subject).map_err(RequestError::Subject)?,
            alternative_names: alternative_names(&request).ok_or(RequestError::AlternativeNames)?,
            public_key: info.subject_pki.raw.to_vec(),
            der,
        })
    }

    /// Checks that the request's author holds the private key.
    ///
    /// # Errors
    /// The signature is wrong, or cannot be verified.
    pub fn verify_signature(&self) -> Result<(), RequestError> {
        let request = parse(&self.der)?;
        let failure = match request.certification_request_info.subject_pki.parsed() {
            Ok(PublicKey::RSA(key)) if key.key_size() < RSA_BITS_MIN => RequestError::UnsupportedSignature,
            Ok(PublicKey::RSA(_)) => RequestError::Signature("crypto/rsa: verification error"),
            Ok(PublicKey::EC(_)) => RequestError::Signature("x509: ECDSA verification failure"),
            _ => RequestError::Signature("x509: Ed25519 verification failure"),
        };
        request.verify_signature().map_err(|error| match error {
            X509Error::SignatureUnsupportedAlgorithm => RequestError::UnsupportedSignature,
            _ => failure,
        })
    }

    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    pub fn alternative_names(&self) -> &[AlternativeName] {
        &self.alternative_names
    }

    /// The DER `SubjectPublicKeyInfo`.
    pub fn public_key(&self) -> &[u8] {
        &self.public_key
    }

    pub fn der(&self) -> &[u8] {
        &self.der
    }
}

/// Decodes the first block if it is a well-formed request.
///
/// kubectl and other approvers use Go's reader, which skips a malformed or indented block and takes the next. Such text is
/// refused, so that they cannot see another request than the signer.
fn first_block(pem: &[u8]) -> Option<Vec<u8>> {
    let mut lines = pem.split(|byte| *byte == b'\n').map(|line| {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let end = line.iter().rposition(|byte| !b" \t".contains(byte));
        &line[..end.map_or(0, |at| at + 1)]
    });
    let has = |line: &[u8], part: &[u8]| line.windows(part.len()).any(|window| window == part);
    let is_marker = |line: &&[u8]| has(line, b"-----BEGIN") || has(line, b"-----END");
    if lines.find(is_marker)? != BEGIN {
        return None;
    }
    let mut text = Vec::new();
    // Headers come first, and are ignored.
    for line in lines.skip_while(|line| line.contains(&b':') && !is_marker(line)) {
        if line == END {
            return BASE64.decode(text).ok();
        }
        text.extend(line.iter().filter(|byte| !b" \t".contains(byte)));
    }
    None
}

fn parse(der: &[u8]) -> Result<X509CertificationRequest<'_>, RequestError> {
    match X509CertificationRequest::from_der(der) {
        Ok(([], request)) => Ok(request),
        Ok(_) => Err(RequestError::Malformed("trailing data".to_owned())),
        Err(error) => Err(RequestError::Malformed(error.to_string())),
    }
}

/// Go requires that every arc is complete, has no padding and is below 2^31. Otherwise it reads nothing of the request.
fn is_readable_by_go(identifier: &Oid<'_>) -> bool {
    let bytes = identifier.as_bytes();
    let is_valid = |arc: &[u8]| match arc {
        [0x80, ..] | [.., 0x80..=0xff] => false,
        [first, _, _, _, _] => *first < 0x88,
        _ => arc.len() < 5,
    };
    !bytes.is_empty() && bytes.split_inclusive(|byte| *byte < 0x80).all(is_valid)
}

fn requested_extensions<'a>(
    request: &'a X509CertificationRequest<'a>,
) -> impl Iterator<Item = &'a X509Extension<'a>> {
    let attributes = request.certification_request_info.iter_attributes();
    attributes.flat_map(|attribute| match attribute.parsed_attribute() {
        ParsedCriAttribute::ExtensionRequest(requested) => &requested.extensions[..],
        _ => &[],
    })
}

/// Leaves out names of other kinds, as upstream does. `None` if the extension is malformed or repeated.
fn alternative_names(request: &X509CertificationRequest<'_>) -> Option<Vec<AlternativeName>> {
    let mut extensions = requested_extensions(request).filter(|one| one.oid == OID_X509_EXT_SUBJECT_ALT_NAME);
    let names = match (
        extensions.next().map(|first| first.parsed_extension()),
        extensions.next(),
    ) {
        (None, _) => return Some(Vec::new()),
        (Some(ParsedExtension::SubjectAlternativeName(names)), None) => &names.general_names,
        _ => return None,
    };
    let ascii = |text: &str| text.is_ascii().then(|| text.to_owned());
    let mut found = Vec::new();
    for name in names {
        found.push(match *name {
            GeneralName::DNSName(name) => AlternativeName::Dns(ascii(name)?),
            GeneralName::RFC822Name(name) => AlternativeName::Email(ascii(name)?),
            GeneralName::URI(name) => AlternativeName::Uri(ascii(name)?),
            GeneralName::IPAddress(&[a, b, c, d]) => AlternativeName::Ip([a, b, c, d].into()),
            GeneralName::IPAddress(bytes) => AlternativeName::Ip(<[u8; 16]>::try_from(bytes).ok()?.into()),
            GeneralName::Invalid(..) => return None,
            _ => continue,
        });
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, DnType, KeyPair};

    use super::*;

    fn pem_of(params: &CertificateParams) -> String {
        let request =
            params.serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        request.unwrap().pem().unwrap()
    }

    fn request_of(name: &str) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        pem_of(&params)
    }

    #[test]
    fn reads_the_first_block_or_nothing() {
        let (first, second) = (request_of("first"), request_of("second"));
        let name = |text: &str| {
            Ok(SigningRequest::from_pem(text.as_bytes())?
                .subject()
                .common_name()
                .to_owned())
        };
        for text in [
            format!("{first}{second}"),
            format!("Certificate Request:\n    Data:\n{first}trailing text"),
            first.replace('\n', " \r\n"),
            first.replacen('\n', "\nComment: a\n\n", 1),
            first.trim_end().to_owned(),
        ] {
            assert_eq!(name(&text), Ok("first".to_owned()), "{text}");
        }
        for text in [
            format!(" {first}"),
            format!("text {first}"),
            first.replacen("-----\n", "-----", 1),
            first.replacen("\n-----END", "-----END", 1),
            first.replacen("\n-----END", "\n -----END", 1),
            first.replacen('\n', "\n!", 1),
            first.replacen('\n', "\r\r\n", 1),
            first.replace("CERTIFICATE", "NEW CERTIFICATE"),
        ] {
            assert_eq!(name(&text), Err(RequestError::Pem), "{text}");
            assert_eq!(name(&format!("{text}{second}")), Err(RequestError::Pem), "{text}");
        }
    }

    #[test]
    fn refuses_object_identifiers_that_go_cannot_read() {
        // Each case replaces the last five bytes of this identifier, in the subject and in an extension.
        let (arcs, placeholder) = ([1, 2, 3, 4, 5, 6, 7], [6, 6, 0x2a, 3, 4, 5, 6, 7]);
        let (mut in_subject, mut in_extension) = (CertificateParams::default(), CertificateParams::default());
        let kind = DnType::CustomDnType(arcs.to_vec());
        in_subject.distinguished_name.push(kind, "a");
        let extension = CustomExtension::from_oid_content(&arcs, vec![5, 0]);
        in_extension.custom_extensions.push(extension);
        for params in [in_subject, in_extension] {
            let request = SigningRequest::from_pem(pem_of(&params).as_bytes()).unwrap();
            let mut der = request.der().to_vec();
            let at = der.windows(8).position(|bytes| bytes == placeholder).unwrap();
            for (bytes, is_valid) in [
                ([3, 4, 0x81, 0x80, 0], true),
                ([0x87, 0xff, 0xff, 0xff, 0x7f], true),
                ([0x88, 0x80, 0x80, 0x80, 0], false),
                ([3, 4, 5, 0x80, 1], false),
                ([3, 4, 5, 6, 0x81], false),
            ] {
                der[at + 3..at + 8].copy_from_slice(&bytes);
                let pem = [BEGIN, BASE64.encode(&der).as_bytes(), END].join(&b'\n');
                assert_eq!(SigningRequest::from_pem(&pem).is_ok(), is_valid, "{bytes:02x?}");
            }
        }
    }

    #[test]
    fn reads_alternative_names_unless_they_are_repeated() {
        let mut params = CertificateParams::new(["a.example".to_owned(), "10.0.0.1".to_owned()]).unwrap();
        let request = SigningRequest::from_pem(pem_of(&params).as_bytes()).unwrap();
        let expected = [
            AlternativeName::Dns("a.example".to_owned()),
            AlternativeName::Ip([10, 0, 0, 1].into()),
        ];
        assert_eq!(request.alternative_names(), expected);
        assert_eq!(request.verify_signature(), Ok(()));
        let again = CustomExtension::from_oid_content(&[2, 5, 29, 17], vec![0x30, 3, 0x82, 1, b'b']);
        params.custom_extensions.push(again);
        let error = SigningRequest::from_pem(pem_of(&params).as_bytes()).unwrap_err();
        assert_eq!(error, RequestError::AlternativeNames);
    }
}
