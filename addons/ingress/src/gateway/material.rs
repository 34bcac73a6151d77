//! The certificates and CAs that Gateways and BackendTLSPolicies refer to. The controller copies them for the proxies.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use keelson_client::Key;
use kube::ResourceExt;
use rustls::RootCertStore;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;

use crate::certificate;
use crate::credentials::{self, CA, CredentialsError, Data};

/// On a copy in the add-on's namespace: `KIND NAMESPACE/NAME`.
pub const ORIGIN_ANNOTATION: &str = "ingress.keelson.io/gateway-reference";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MaterialId {
    Certificate(Key),
    Authority(Key),
}

/// `version` changes with the contents.
#[derive(Clone)]
pub enum Material {
    Certificate { key: Arc<CertifiedKey>, version: u128 },
    Authority(Authority),
}

#[derive(Clone, Debug)]
pub struct Authority {
    pub roots: Arc<RootCertStore>,
    pub clients: Arc<dyn ClientCertVerifier>,
    pub version: u128,
}

impl std::fmt::Display for MaterialId {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Certificate(key) => write!(formatter, "Secret {key}"),
            Self::Authority(key) => write!(formatter, "ConfigMap {key}"),
        }
    }
}

impl MaterialId {
    pub fn of_copy(copy: &Secret) -> Option<Self> {
        let (kind, key) = copy.annotations().get(ORIGIN_ANNOTATION)?.split_once(' ')?;
        let (namespace, name) = key.split_once('/')?;
        match kind {
            "Secret" => Some(Self::Certificate(Key::new(namespace, name))),
            "ConfigMap" => Some(Self::Authority(Key::new(namespace, name))),
            _ => None,
        }
    }

    pub fn key(&self) -> &Key {
        let (Self::Certificate(key) | Self::Authority(key)) = self;
        key
    }

    pub fn load(&self, data: &Data) -> Result<Material, CredentialsError> {
        let version = credentials::data_version(data);
        if let Self::Certificate(_) = self {
            let secret = Secret {
                data: Some(data.clone()),
                ..Secret::default()
            };
            return Ok(Material::Certificate {
                key: Arc::new(certificate::load(&secret)?),
                version,
            });
        }
        let roots = credentials::roots(credentials::required(data, CA)?)?;
        let clients = credentials::client_verifier(roots.clone(), None)?;
        Ok(Material::Authority(Authority {
            roots: Arc::new(roots),
            clients,
            version,
        }))
    }
}
