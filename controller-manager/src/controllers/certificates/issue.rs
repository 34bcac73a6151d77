//! Builds an X.509 certificate from a request.
//!
//! The subject and the alternative names are encoded anew from the values that were checked. Of the request's own bytes, only
//! the public key is copied.

use keelson_identity::certificates::{self, AlternativeName, IssueError, SigningRequest};
use rcgen::{CertificateParams, DistinguishedName, SanType, SubjectPublicKeyInfo};

/// Returns the certificate as PEM. `params` holds its validity and usages. The caller has verified the request's signature.
pub(super) fn certificate(
    request: &SigningRequest,
    mut params: CertificateParams,
    ca_cert: &str,
    ca_key: &str,
) -> Result<String, IssueError> {
    let key = keelson_base::tls::parse_key(ca_key)?;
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
    let public_key = SubjectPublicKeyInfo::from_der(request.public_key())?;
    certificates::issue(&params, request.subject(), &public_key, ca_cert, &key)
}
