//! Loads and checks the certificates of TLS Secrets.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::limits::CERTIFICATE_BYTES_MAX;
use crate::routing::hosts::wildcard_for;
use crate::routing::quota::Exceeded;

/// The messages continue "Secret NAME ...". They leave out parser errors, which can quote key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("does not exist")]
    Missing,
    #[error("has no valid PEM certificate in tls.crt")]
    Certificate,
    #[error("has no usable PEM key in tls.key (RSA of at least 2048 bits, ECDSA or Ed25519; not encrypted)")]
    Key,
    #[error("has a key that does not match its certificate")]
    Mismatch,
    #[error("has a certificate that is only valid from {0} to {1}")]
    Validity(String, String),
    #[error("has a certificate that is not valid for {0}")]
    Name(String),
    #[error("has more than {CERTIFICATE_BYTES_MAX} bytes in tls.crt and tls.key")]
    TooLarge,
    #[error("is ignored: {0}")]
    Quota(#[from] Exceeded),
}

/// Stands in the cache for the data of a Secret that is too large. The API accepts no such key.
const OVERSIZED: &str = "(oversized)";

/// Drops from a cached Secret all but a certificate and key of acceptable size.
pub fn trim(secret: &mut Secret) {
    secret.metadata.annotations = None;
    secret.metadata.labels = None;
    if let Some(data) = &mut secret.data {
        data.retain(|key, _| key == "tls.crt" || key == "tls.key");
    }
    if size(secret) > CERTIFICATE_BYTES_MAX {
        secret.data = Some([(OVERSIZED.to_owned(), Default::default())].into());
    }
}

/// Whether an entry of a trimmed Secret belongs to its certificate.
pub fn is_own_key(key: &str) -> bool {
    ["tls.crt", "tls.key", OVERSIZED].contains(&key)
}

pub fn size(secret: &Secret) -> usize {
    let own = secret.data.iter().flatten().filter(|(key, _)| is_own_key(key));
    own.map(|(_, value)| value.0.len()).sum()
}

pub fn load(secret: &Secret) -> Result<CertifiedKey, CertificateError> {
    if secret
        .data
        .as_ref()
        .is_some_and(|data| data.contains_key(OVERSIZED))
    {
        return Err(CertificateError::TooLarge);
    }
    let field = |name: &str| {
        let bytes = secret
            .data
            .as_ref()
            .and_then(|data| data.get(name))
            .map_or(&[][..], |value| &value.0);
        bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
    };
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(field("tls.crt")).collect();
    let chain = chain.map_err(|_| CertificateError::Certificate)?;
    let certified = leaf(&chain)?.tbs_certificate.subject_pki.raw;
    let key = PrivateKeyDer::from_pem_slice(field("tls.key")).map_err(|_| CertificateError::Key)?;
    let key = keelson_base::tls::provider()
        .key_provider
        .load_private_key(key)
        .map_err(|_| CertificateError::Key)?;
    if key
        .public_key()
        .is_some_and(|public| public.as_ref() != certified)
    {
        return Err(CertificateError::Mismatch);
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Finds what would make a client reject the certificate for `host`, which may be empty.
pub fn check(key: &CertifiedKey, host: &str, now: Timestamp) -> Result<(), CertificateError> {
    let leaf = leaf(&key.cert)?;
    let (from, to) = (leaf.validity().not_before, leaf.validity().not_after);
    if !(from.timestamp()..=to.timestamp()).contains(&now.as_second()) {
        return Err(CertificateError::Validity(from.to_string(), to.to_string()));
    }
    let wildcard = wildcard_for(host).unwrap_or_default();
    let names = leaf.subject_alternative_name().ok().flatten();
    let covered = names
        .iter()
        .flat_map(|names| &names.value.general_names)
        .any(|name| match name {
            GeneralName::DNSName(name) => {
                name.eq_ignore_ascii_case(host) || name.eq_ignore_ascii_case(&wildcard)
            }
            _ => false,
        });
    if covered || host.is_empty() {
        Ok(())
    } else {
        Err(CertificateError::Name(host.to_owned()))
    }
}

fn leaf<'a>(chain: &'a [CertificateDer]) -> Result<X509Certificate<'a>, CertificateError> {
    let parsed = chain.first().and_then(|der| X509Certificate::from_der(der).ok());
    parsed.map(|(_, leaf)| leaf).ok_or(CertificateError::Certificate)
}
