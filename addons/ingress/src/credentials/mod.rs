//! The certificates, passwords and CAs that Ingresses and the Gateway API refer to.
//!
//! The controller extracts from a Secret only what a reference needs, and copies that for the proxies.

pub mod copy;
mod passwords;

use std::collections::BTreeMap;
use std::sync::Arc;

use http::HeaderName;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use keelson_base::tls::{ServerRoots, provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use sha2::{Digest, Sha256};

use crate::certificate::{self, CertificateError};
use crate::limits::{CREDENTIAL_BYTES_MAX, HEADER_MAP_BYTES_MAX};
use crate::routing::options::secrets::Purpose;
use crate::routing::snippet::listed_headers;
use crate::routing::template::Template;
pub use passwords::Passwords;

const PASSWORD_FILE: &str = "auth";
pub const CA: &str = "ca.crt";
const REVOCATIONS: &str = "ca.crl";

pub type Data = BTreeMap<String, ByteString>;

/// The messages continue "Secret NAME ...".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialsError {
    #[error("needs the key {0}, with at most {CREDENTIAL_BYTES_MAX} bytes")]
    Key(&'static str),
    #[error("has no valid PEM certificate in {CA}")]
    Ca,
    #[error("has no valid PEM revocation list of at most {CREDENTIAL_BYTES_MAX} bytes in {REVOCATIONS}")]
    Revocations,
    #[error(
        "must have 1 to {HEADER_MAP_BYTES_MAX} bytes of headers, and only true values in forwarding headers"
    )]
    Headers,
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// `version` changes with the contents.
pub enum Credentials {
    Passwords(Arc<Passwords>),
    Headers(Vec<(HeaderName, Template)>),
    Certificate {
        key: Arc<CertifiedKey>,
        version: u128,
    },
    Authority(Authority),
    Backend {
        verifying: Option<Arc<ClientConfig>>,
        trusting: Arc<ClientConfig>,
        version: u128,
    },
}

#[derive(Clone, Debug)]
pub struct Authority {
    pub servers: ServerRoots,
    pub clients: Arc<dyn ClientCertVerifier>,
    pub version: u128,
}

impl Credentials {
    /// With its version.
    pub fn certificate(&self) -> Option<(Arc<CertifiedKey>, u128)> {
        match self {
            Self::Certificate { key, version } => Some((key.clone(), *version)),
            _ => None,
        }
    }

    pub fn authority(&self) -> Option<&Authority> {
        match self {
            Self::Authority(authority) => Some(authority),
            _ => None,
        }
    }
}

/// Drops from a cached Secret what neither a certificate nor credentials can need. An oversized entry becomes empty.
pub fn trim(secret: &mut Secret) {
    let mut data = secret.data.clone().unwrap_or_default();
    certificate::trim(secret);
    data.retain(|key, value| {
        [PASSWORD_FILE, CA, REVOCATIONS].contains(&key.as_str()) || passwords::is_hash(&value.0)
    });
    for value in data
        .values_mut()
        .filter(|value| value.0.len() > CREDENTIAL_BYTES_MAX)
    {
        *value = ByteString::default();
    }
    secret.data.get_or_insert_default().extend(data);
}

/// The data of the copy. The key of a client CA is never part of it.
pub fn extract(purpose: Purpose, mut data: Data) -> Data {
    match purpose {
        Purpose::Certificate | Purpose::GatewayCertificate => {
            data.retain(|key, _| certificate::is_own_key(key))
        }
        Purpose::GatewayCa => data.retain(|key, _| key == CA),
        Purpose::AuthHeaders => data.retain(|key, _| key != CA),
        Purpose::PasswordFile => data.retain(|key, _| key == PASSWORD_FILE),
        Purpose::ClientCa => data.retain(|key, _| key == CA || key == REVOCATIONS),
        Purpose::BackendTls => data.retain(|key, _| key == CA || certificate::is_own_key(key)),
        Purpose::PasswordMap => {
            data.retain(|_, value| passwords::is_hash(&value.0));
            let lines = data.iter().map(|(user, hash)| {
                let hash = hash.0.split(|byte| *byte == b'\n').next().unwrap_or_default();
                [user.as_bytes(), b":", hash, b"\n"].concat()
            });
            data = Data::from([(PASSWORD_FILE.to_owned(), ByteString(lines.flatten().collect()))]);
        }
    }
    data
}

/// Reads what `extract` returned.
pub fn load(purpose: Purpose, data: &Data) -> Result<Credentials, CredentialsError> {
    let required = |key| required(data, key);
    let version = data_version(data);
    let certificate = || {
        certificate::load(&Secret {
            data: Some(data.clone()),
            ..Secret::default()
        })
    };
    match purpose {
        Purpose::PasswordFile | Purpose::PasswordMap => Ok(Credentials::Passwords(Arc::new(
            Passwords::parse(required(PASSWORD_FILE)?),
        ))),
        Purpose::Certificate | Purpose::GatewayCertificate => Ok(Credentials::Certificate {
            key: Arc::new(certificate()?),
            version,
        }),
        Purpose::ClientCa | Purpose::GatewayCa => Ok(Credentials::Authority(Authority {
            clients: client_verifier(roots(required(CA)?)?, data.get(REVOCATIONS))?,
            servers: server_roots(required(CA)?)?,
            version,
        })),
        Purpose::AuthHeaders => {
            let entries = data
                .iter()
                .map(|(name, value)| (name.as_str(), str::from_utf8(&value.0).unwrap_or_default().trim()));
            listed_headers(entries)
                .filter(|_| !data.is_empty())
                .map(Credentials::Headers)
                .ok_or(CredentialsError::Headers)
        }
        Purpose::BackendTls => {
            let has_key = data.keys().any(|key| key != CA);
            let own = has_key.then(certificate).transpose()?;
            let own = own.map(|key| Arc::new(SingleCertAndKey::from(key)));
            let roots = (!has_key || data.contains_key(CA))
                .then(|| server_roots(required(CA)?))
                .transpose()?;
            let finish = |config: Result<ClientConfig, _>| {
                let mut config = config.map_err(|_: keelson_base::tls::TlsError| CredentialsError::Ca)?;
                if let Some(own) = &own {
                    config.client_auth_cert_resolver = own.clone();
                }
                Ok::<_, CredentialsError>(Arc::new(config))
            };
            Ok(Credentials::Backend {
                verifying: roots
                    .map(|roots| finish(keelson_base::tls::client_config_for(roots, None)))
                    .transpose()?,
                trusting: finish(keelson_base::any_server_config(None))?,
                version,
            })
        }
    }
}

pub fn required<'a>(data: &'a Data, key: &'static str) -> Result<&'a [u8], CredentialsError> {
    let bytes = data
        .get(key)
        .map(|value| value.0.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&value.0));
    bytes
        .filter(|bytes| (1..=CREDENTIAL_BYTES_MAX).contains(&bytes.len()))
        .ok_or(CredentialsError::Key(key))
}

/// Identifies the data of a Secret. Values may hold any byte, so each is reduced to a fixed length first.
pub(crate) fn data_version(data: &Data) -> u128 {
    version(
        data.iter()
            .flat_map(|(key, value)| [Sha256::digest(key), Sha256::digest(&value.0)]),
    )
}

/// A digest that is the same on every node and in every release. Parts must have a fixed length, or no NUL.
pub fn version(parts: impl IntoIterator<Item: AsRef<[u8]>>) -> u128 {
    let digest = parts.into_iter().fold(Sha256::new(), |sum, part| {
        sum.chain_update(part).chain_update([0])
    });
    digest
        .finalize()
        .iter()
        .fold(0, |version, byte| version << 8 | u128::from(*byte))
}

fn server_roots(pem: &[u8]) -> Result<ServerRoots, CredentialsError> {
    ServerRoots::from_pem(pem).ok_or(CredentialsError::Ca)
}

pub fn roots(pem: &[u8]) -> Result<RootCertStore, CredentialsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem).map_while(Result::ok));
    (!roots.is_empty()).then_some(roots).ok_or(CredentialsError::Ca)
}

pub fn client_verifier(
    roots: RootCertStore,
    revocations: Option<&ByteString>,
) -> Result<Arc<dyn ClientCertVerifier>, CredentialsError> {
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
    if let Some(pem) = revocations {
        let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&pem.0).collect();
        let lists = lists.ok().filter(|lists| !lists.is_empty());
        builder = builder.with_crls(lists.ok_or(CredentialsError::Revocations)?);
    }
    builder.build().map_err(|_| CredentialsError::Revocations)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A connection remembers that its certificate was valid for a version.
    #[test]
    fn ca_without_revocations_cannot_imitate_the_version_of_one_with_them() {
        let entry = |key: &str, value: &str| (key.to_owned(), ByteString(value.into()));
        let original = Data::from([entry(REVOCATIONS, "list"), entry(CA, "ca")]);
        assert_ne!(
            data_version(&original),
            data_version(&[entry(CA, "list\0ca")].into())
        );
    }
}
