//! References to the Secrets and ConfigMaps that the proxies need.

use keelson_client::Key;
use keelson_machinery::names::is_dns1123_subdomain;

use crate::routing::values::OptionError;

/// Decides which part of a Secret the proxies get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Purpose {
    PasswordFile,
    PasswordMap,
    ClientCa,
    BackendTls,
    AuthHeaders,
    /// Of an Ingress.
    Certificate,
    GatewayCertificate,
    GatewayCa,
}

impl Purpose {
    pub fn is_in_config_map(self) -> bool {
        matches!(self, Self::AuthHeaders | Self::GatewayCa)
    }

    /// The kind of the original object.
    pub fn kind(self) -> &'static str {
        if self.is_in_config_map() {
            "ConfigMap"
        } else {
            "Secret"
        }
    }

    pub fn of(self, secret: &Key) -> Reference {
        Reference {
            purpose: self,
            secret: secret.clone(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reference {
    pub purpose: Purpose,
    pub secret: Key,
}

impl Reference {
    /// Without a namespace in `value`, the reference is incomplete until `bind`.
    pub fn parse(purpose: Purpose, value: &str) -> Result<Self, OptionError> {
        let (namespace, name) = value.split_once('/').unwrap_or(("", value));
        if !is_dns1123_subdomain(name).is_empty() {
            return Err(OptionError::Invalid("SECRET or NAMESPACE/SECRET"));
        }
        let secret = Key::new(namespace, name);
        Ok(Self { purpose, secret })
    }

    /// An Ingress may use only the Secrets of its own namespace.
    pub fn bind(&mut self, namespace: &str) -> Result<(), OptionError> {
        if !self.secret.namespace.is_empty() && self.secret.namespace != namespace {
            return Err(OptionError::Invalid("in the same namespace"));
        }
        self.secret = Key::new(namespace, &self.secret.name);
        Ok(())
    }
}

impl std::fmt::Display for Reference {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} {}", self.purpose.kind(), self.secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_a_secret_is_no_path() {
        assert!(Reference::parse(Purpose::PasswordFile, "shop/users").is_ok());
        for value in ["shop/../../users", "../shop/users", "shop/.."] {
            assert!(Reference::parse(Purpose::PasswordFile, value).is_err(), "{value}");
        }
    }
}
