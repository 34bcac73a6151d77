//! The providers of one configuration, by resource.

use bytes::Bytes;
use keelson_machinery::GroupResource;

use crate::cipher::Cipher;
use crate::config::{self, Rule};
use crate::kms::Kms;
use crate::{Decrypted, Error};

/// Starts every encrypted value.
pub const PREFIX: &str = "k8s:enc:";

#[derive(Default)]
pub struct Providers(Vec<(Vec<GroupResource>, Vec<Provider>)>);

pub struct Provider {
    /// Starts the values it writes; empty for `identity`.
    pub prefix: String,
    method: Method,
}

enum Method {
    Identity,
    Key(Cipher, Vec<u8>),
    Kms(Box<Kms>),
}

impl Providers {
    pub fn new(rules: Vec<Rule>) -> Self {
        let build = |rule: Rule| {
            (
                rule.resources,
                rule.providers.into_iter().map(Provider::new).collect(),
            )
        };
        Self(rules.into_iter().map(build).collect())
    }

    /// The providers of the first pattern that covers the resource, from every rule that lists that pattern.
    pub fn of(&self, resource: &GroupResource) -> Vec<&Provider> {
        let mut patterns = self.0.iter().flat_map(|(patterns, _)| patterns);
        let Some(pattern) = patterns.find(|pattern| config::covers(pattern, resource)) else {
            return Vec::new();
        };
        let rules = self.0.iter().filter(|(patterns, _)| patterns.contains(pattern));
        rules.flat_map(|(_, providers)| providers).collect()
    }

    pub fn plugins(&self) -> Vec<&Kms> {
        let all = self.0.iter().flat_map(|(_, providers)| providers);
        all.filter_map(|provider| match &provider.method {
            Method::Kms(kms) => Some(&**kms),
            _ => None,
        })
        .collect()
    }

    pub async fn check_plugins(&self) {
        futures::future::join_all(self.plugins().into_iter().map(Kms::check)).await;
    }

    pub fn health(&self) -> Result<(), Error> {
        self.plugins().into_iter().try_for_each(Kms::health)
    }
}

impl Provider {
    fn new(config: config::Provider) -> Self {
        let (prefix, method) = match config {
            config::Provider::Identity => (String::new(), Method::Identity),
            config::Provider::Key { cipher, name, secret } => (
                format!("{PREFIX}{}:v1:{name}:", cipher.name()),
                Method::Key(cipher, secret),
            ),
            config::Provider::Kms {
                name,
                socket,
                timeout,
            } => (
                format!("{PREFIX}kms:v2:{name}:"),
                Method::Kms(Box::new(Kms::new(name, socket, timeout))),
            ),
        };
        Self { prefix, method }
    }

    pub fn encrypt(&self, path: &[u8], plain: Bytes) -> Result<Bytes, Error> {
        let data = match &self.method {
            Method::Identity => return Ok(plain),
            Method::Key(cipher, key) => cipher.encrypt(key, path, &plain)?,
            Method::Kms(kms) => kms.encrypt(path, &plain)?,
        };
        Ok([self.prefix.as_bytes(), &data].concat().into())
    }

    /// `None`: the value is another provider's.
    pub async fn decrypt(&self, path: &[u8], stored: &Bytes) -> Option<Result<Decrypted, Error>> {
        let data = stored.strip_prefix(self.prefix.as_bytes())?;
        let outcome = match &self.method {
            Method::Identity => return Decrypted::unencrypted(stored).map(Ok),
            Method::Key(cipher, key) => cipher
                .decrypt(key, path, data)
                .map(|plain| (plain, false))
                .map_err(Error::from),
            // Boxed to keep the gRPC call out of the size of every read's future.
            Method::Kms(kms) => Box::pin(kms.decrypt(path, data)).await,
        };
        Some(outcome.map(|(plain, is_stale)| Decrypted {
            plain: plain.into(),
            is_stale,
        }))
    }
}
