//! The Secrets that hold issued certificates: whose they are, and when they are due.

use std::collections::BTreeSet;

use instant_acme::CertificateIdentifier;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use keelson_client::Key;
use kube::ResourceExt;
use kube::api::ObjectMeta;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate};

use crate::routing::settings::acme::{DIGEST_ANNOTATION, DIRECTORY_ANNOTATION};

pub fn field<'a>(secret: &'a Secret, name: &str) -> Option<&'a [u8]> {
    Some(&secret.data.as_ref()?.get(name)?.0)
}

pub fn digest(chain: &[u8]) -> String {
    hex::encode(Sha256::digest(chain))
}

pub fn render_secret(key: &Key, directory: &str, chain: String, private_key: String) -> Secret {
    let marks = [
        (DIRECTORY_ANNOTATION.to_owned(), directory.to_owned()),
        (DIGEST_ANNOTATION.to_owned(), digest(chain.as_bytes())),
    ];
    let data = [("tls.crt", chain), ("tls.key", private_key)];
    Secret {
        metadata: ObjectMeta {
            namespace: Some(key.namespace.clone()),
            name: Some(key.name.clone()),
            annotations: Some(marks.into()),
            ..ObjectMeta::default()
        },
        type_: Some("kubernetes.io/tls".to_owned()),
        data: Some(
            data.map(|(name, pem)| (name.to_owned(), ByteString(pem.into())))
                .into(),
        ),
        ..Secret::default()
    }
}

/// Whether we marked the Secret and it still has the certificate that we wrote.
pub fn is_ours(secret: &Secret) -> bool {
    let mark = secret.annotations().get(DIGEST_ANNOTATION);
    mark.zip(field(secret, "tls.crt"))
        .is_some_and(|(mark, chain)| *mark == digest(chain))
}

/// The end of two thirds of the certificate's lifetime. `None` if it is not from `directory` or not for exactly `hosts`.
pub fn renewal_time(secret: &Secret, directory: &str, hosts: &BTreeSet<String>) -> Option<Timestamp> {
    let der = CertificateDer::from_pem_slice(field(secret, "tls.crt")?).ok()?;
    let (_, leaf) = X509Certificate::from_der(&der).ok()?;
    let names = leaf.subject_alternative_name().ok()??;
    let names = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    let is_suitable = secret.annotations().get(DIRECTORY_ANNOTATION)? == directory
        && field(secret, "tls.key").is_some_and(|key| !key.is_empty())
        && BTreeSet::from_iter(names) == *hosts;
    let validity = leaf.validity();
    let (from, to) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    Timestamp::from_second(from + (to - from) * 2 / 3)
        .ok()
        .filter(|_| is_suitable)
}

/// The certificate's name in requests for renewal information. `None` if it is not from `directory`.
pub fn identifier(secret: &Secret, directory: &str) -> Option<CertificateIdentifier<'static>> {
    secret
        .annotations()
        .get(DIRECTORY_ANNOTATION)
        .filter(|own| *own == directory)?;
    let der = CertificateDer::from_pem_slice(field(secret, "tls.crt")?).ok()?;
    let (_, leaf) = X509Certificate::from_der(&der).ok()?;
    let authority = leaf
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
            _ => None,
        })?;
    Some(CertificateIdentifier::new(
        authority.0.into(),
        leaf.raw_serial().into(),
    ))
}
