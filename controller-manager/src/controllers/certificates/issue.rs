//! Builds an X.509 certificate from a request.
//!
//! The subject and the alternative names come from the request. All other requested extensions are ignored.

use rcgen::{
    CertificateParams, DistinguishedName, Issuer, KeyPair, SanType, SigningKey, SubjectPublicKeyInfo,
};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;

/// Position of the subject among the fields of a version 3 `TBSCertificate` (RFC 5280).
const SUBJECT_FIELD: usize = 5;

#[derive(Debug, thiserror::Error)]
pub(super) enum IssueError {
    #[error("invalid certificate request: {0}")]
    Request(#[from] X509Error),
    #[error("cannot use the signing CA: {0}")]
    Authority(rcgen::Error),
    #[error("cannot sign the certificate: {0}")]
    Signing(#[from] rcgen::Error),
    #[error("cannot encode the certificate: {0}")]
    Encoding(yasna::ASN1Error),
}

/// Returns the certificate as PEM. `params` holds its validity and usages.
pub(super) fn certificate(
    request_der: &[u8],
    mut params: CertificateParams,
    ca_cert: &str,
    ca_key: &str,
) -> Result<String, IssueError> {
    let key = KeyPair::from_pem(ca_key).map_err(IssueError::Authority)?;
    let issuer = Issuer::from_ca_cert_pem(ca_cert, &key).map_err(IssueError::Authority)?;
    let (_, request) = X509CertificationRequest::from_der(request_der).map_err(X509Error::from)?;
    request.verify_signature()?;
    for extension in request.requested_extensions().into_iter().flatten() {
        if let ParsedExtension::SubjectAlternativeName(names) = extension {
            params
                .subject_alt_names
                .extend(names.general_names.iter().filter_map(alternative_name));
        }
    }
    let info = &request.certification_request_info;
    if info.subject.iter().next().is_none() {
        // Makes the alternative names critical.
        params.distinguished_name = DistinguishedName::new();
    }
    let draft = params.signed_by(&SubjectPublicKeyInfo::from_der(info.subject_pki.raw)?, &issuer)?;
    let der = with_subject(draft.der(), info.subject.as_raw(), &key)?;
    let format = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    Ok(pem::encode_config(&pem::Pem::new("CERTIFICATE", der), format))
}

fn alternative_name(name: &GeneralName) -> Option<SanType> {
    Some(match *name {
        GeneralName::DNSName(name) => SanType::DnsName(name.try_into().ok()?),
        GeneralName::RFC822Name(name) => SanType::Rfc822Name(name.try_into().ok()?),
        GeneralName::URI(name) => SanType::URI(name.try_into().ok()?),
        GeneralName::IPAddress(&[a, b, c, d]) => SanType::IpAddress([a, b, c, d].into()),
        GeneralName::IPAddress(bytes) => SanType::IpAddress(<[u8; 16]>::try_from(bytes).ok()?.into()),
        _ => return None,
    })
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
