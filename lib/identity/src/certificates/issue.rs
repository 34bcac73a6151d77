//! Signs a certificate whose subject and issuer may repeat an attribute.
//!
//! rcgen keeps one value of each type, which suits neither a user in several groups nor a CA named `DC=example, DC=com`. So it
//! only writes a draft, whose names are then replaced.

use rcgen::{CertificateParams, Issuer, KeyIdMethod, KeyPair, PublicKeyData, SigningKey};
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::X509Certificate;

use super::Subject;

/// Positions among the fields of a version 3 `TBSCertificate` (RFC 5280).
const ISSUER_FIELD: usize = 3;
const SUBJECT_FIELD: usize = 5;

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IssueError {
    #[error("the CA's certificate cannot be read")]
    Authority,
    #[error("cannot sign the certificate: {0}")]
    Signing(#[from] rcgen::Error),
    #[error("cannot encode the certificate: {0}")]
    Encoding(yasna::ASN1Error),
}

/// Certifies a key in the name of the first CA in `ca_pem`, and returns PEM. `params` holds everything but the subject.
///
/// # Errors
/// The CA's certificate is malformed, or signing fails.
pub fn issue(
    params: &CertificateParams,
    subject: &Subject,
    key: &impl PublicKeyData,
    ca_pem: &str,
    ca_key: &KeyPair,
) -> Result<String, IssueError> {
    let ca = pem::parse(ca_pem).map_err(|_| IssueError::Authority)?;
    let (_, ca) = x509_parser::parse_x509_certificate(ca.contents()).map_err(|_| IssueError::Authority)?;
    let draft = params.signed_by(key, &draft_issuer(&ca, ca_key))?;
    let mut parts = split_sequence(draft.der())?;
    let mut fields = split_sequence(&parts[0])?;
    fields[ISSUER_FIELD] = ca.subject().as_raw().to_vec();
    fields[SUBJECT_FIELD] = subject.to_der();
    parts[0] = join_sequence(&fields);
    let signature = ca_key.sign(&parts[0])?;
    parts[2] = yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
    let block = pem::Pem::new("CERTIFICATE", join_sequence(&parts));
    let format = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    Ok(pem::encode_config(&block, format))
}

/// An issuer with the CA's key and key identifier, but not its name.
fn draft_issuer<'a>(ca: &X509Certificate<'_>, key: &'a KeyPair) -> Issuer<'a, &'a KeyPair> {
    let mut params = CertificateParams::default();
    for extension in ca.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
        }
    }
    Issuer::new(params, key)
}

fn split_sequence(der: &[u8]) -> Result<Vec<Vec<u8>>, IssueError> {
    yasna::parse_der(der, |reader| reader.collect_sequence_of(|item| item.read_der()))
        .map_err(IssueError::Encoding)
}

fn join_sequence(items: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|sequence| items.iter().for_each(|item| sequence.next().write_der(item)))
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, DnType, IsCa};

    use super::*;

    #[test]
    fn subject_and_issuer_keep_repeated_attributes() {
        let (ca_key, mut params) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            CertificateParams::default(),
        );
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::OrganizationName, "first");
        params
            .distinguished_name
            .push(DnType::CustomDnType(vec![2, 5, 4, 10]), "second");
        let ca = params.self_signed(&ca_key).unwrap();
        let subject = Subject::new("user", &["a", "b", "c"].map(str::to_owned));
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();

        let issued = issue(&CertificateParams::default(), &subject, &key, &ca.pem(), &ca_key).unwrap();

        let issued = pem::parse(issued).unwrap();
        assert_eq!(Subject::of_certificate(issued.contents()).unwrap(), subject);
        let (_, issued) = x509_parser::parse_x509_certificate(issued.contents()).unwrap();
        let (_, ca) = x509_parser::parse_x509_certificate(ca.der()).unwrap();
        assert_eq!(issued.issuer().as_raw(), ca.subject().as_raw());
        issued.verify_signature(Some(ca.public_key())).unwrap();
    }
}
