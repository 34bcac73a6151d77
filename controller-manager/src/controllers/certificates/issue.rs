//! Builds an X.509 certificate from a request.
//!
//! The subject and the alternative names are encoded anew from the values that were checked. Of the request's own bytes, only
//! the public key is copied.

use keelson_identity::certificates::{AlternativeName, SigningRequest};
use rcgen::{
    CertificateParams, DistinguishedName, Issuer, KeyPair, SanType, SigningKey, SubjectPublicKeyInfo,
};

/// Position of the subject among the fields of a version 3 `TBSCertificate` (RFC 5280).
const SUBJECT_FIELD: usize = 5;

#[derive(Debug, thiserror::Error)]
pub(super) enum IssueError {
    #[error("cannot use the signing CA: {0}")]
    Authority(rcgen::Error),
    #[error("cannot sign the certificate: {0}")]
    Signing(#[from] rcgen::Error),
    #[error("cannot encode the certificate: {0}")]
    Encoding(yasna::ASN1Error),
}

/// Returns the certificate as PEM. `params` holds its validity and usages. The caller has verified the request's signature.
pub(super) fn certificate(
    request: &SigningRequest,
    mut params: CertificateParams,
    ca_cert: &str,
    ca_key: &str,
) -> Result<String, IssueError> {
    let key = keelson_base::tls::parse_key(ca_key).map_err(IssueError::Authority)?;
    let issuer = Issuer::from_ca_cert_pem(ca_cert, &key).map_err(IssueError::Authority)?;
    for name in request.alternative_names() {
        params.subject_alt_names.push(match name {
            AlternativeName::Dns(name) => SanType::DnsName(name.as_str().try_into()?),
            AlternativeName::Email(name) => SanType::Rfc822Name(name.as_str().try_into()?),
            AlternativeName::Uri(name) => SanType::URI(name.as_str().try_into()?),
            AlternativeName::Ip(address) => SanType::IpAddress(*address),
            _ => continue,
        });
    }
    if request.subject().is_empty() {
        // Makes the alternative names critical.
        params.distinguished_name = DistinguishedName::new();
    }
    let draft = params.signed_by(&SubjectPublicKeyInfo::from_der(request.public_key())?, &issuer)?;
    let der = with_subject(draft.der(), &request.subject().to_der(), &key)?;
    let format = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    Ok(pem::encode_config(&pem::Pem::new("CERTIFICATE", der), format))
}

/// Replaces the subject and signs again. rcgen cannot repeat an attribute, which a user in several groups needs.
fn with_subject(certificate: &[u8], subject: &[u8], key: &KeyPair) -> Result<Vec<u8>, IssueError> {
    let mut parts = split_sequence(certificate)?;
    let mut fields = split_sequence(&parts[0])?;
    fields[SUBJECT_FIELD] = subject.to_vec();
    parts[0] = join_sequence(&fields);
    let signature = key.sign(&parts[0])?;
    parts[2] = yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
    Ok(join_sequence(&parts))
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
