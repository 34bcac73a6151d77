//! Encryption at rest in upstream's stored formats: aescbc, aesgcm, secretbox and KMS v2.

pub mod cipher;
pub mod config;
pub mod envelope;
mod health;
mod kms;
mod metrics;
mod providers;

/// The KMS v2 protocol.
#[allow(clippy::all, clippy::too_many_lines)]
pub mod proto {
    tonic::include_proto!("v2");
}

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keelson_base::metrics::Registry;
use keelson_machinery::GroupResource;
use parking_lot::RwLock;

use config::ConfigError;
use metrics::Metrics;
use providers::{PREFIX, Providers};

/// Between checks of the configuration file, and of a failing KMS plugin.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a value cannot be encrypted or decrypted.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "no matching prefix found: --encryption-provider-config has no provider or key for the stored value"
    )]
    NoProvider,
    #[error("decryption failed: the key is wrong or the data is damaged")]
    Cipher,
    #[error("invalid KMS envelope: {0}")]
    Envelope(&'static str),
    #[error("KMS provider {name}: {problem}")]
    Kms { name: String, problem: String },
    #[error("KMS provider {name}: timed out after {timeout:?}")]
    KmsTimeout { name: String, timeout: Duration },
}

impl From<aws_lc_rs::error::Unspecified> for Error {
    fn from(_: aws_lc_rs::error::Unspecified) -> Self {
        Self::Cipher
    }
}

pub struct Decrypted {
    pub plain: Bytes,
    /// A write would now use another provider or key.
    pub is_stale: bool,
}

impl Decrypted {
    fn unencrypted(stored: &Bytes) -> Option<Self> {
        (!stored.starts_with(PREFIX.as_bytes())).then(|| Self {
            plain: stored.clone(),
            is_stale: false,
        })
    }
}

/// The configuration in use. The default encrypts nothing.
#[derive(Default)]
pub struct Encryption {
    providers: RwLock<Arc<Providers>>,
    /// The file to reload, if that is enabled.
    reloaded: Option<PathBuf>,
    /// The contents that `providers` were built from.
    file: RwLock<Vec<u8>>,
    metrics: Metrics,
}

impl std::fmt::Debug for Encryption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encryption").finish_non_exhaustive()
    }
}

impl Encryption {
    /// Reads the configuration. KMS providers can encrypt only while [`Self::run`] is running.
    pub fn load(
        path: &Path,
        reload: bool,
        registry: &Registry,
        server_id: &str,
    ) -> Result<Self, ConfigError> {
        let file = std::fs::read(path).map_err(ConfigError::Read)?;
        let encryption = Self {
            reloaded: reload.then(|| path.to_owned()),
            metrics: Metrics::new(registry, server_id),
            ..Self::default()
        };
        encryption.install(Providers::new(config::parse(&file)?), file);
        Ok(encryption)
    }

    fn install(&self, providers: Providers, file: Vec<u8>) {
        *self.providers.write() = Arc::new(providers);
        self.metrics.loaded(&file);
        *self.file.write() = file;
    }

    fn providers(&self) -> Arc<Providers> {
        self.providers.read().clone()
    }

    /// Encrypts a value with the resource's first provider. `path` is its key in the store.
    pub fn encrypt(&self, resource: &GroupResource, path: &[u8], plain: Bytes) -> Result<Bytes, Error> {
        let providers = self.providers();
        let Some(&provider) = providers.of(resource).first() else {
            return Ok(plain);
        };
        let stored = provider.encrypt(path, plain);
        self.metrics
            .transformed(resource, "to_storage", &provider.prefix, stored.is_ok());
        stored
    }

    /// Decrypts a value with the first of the resource's providers that can.
    pub async fn decrypt(
        &self,
        resource: &GroupResource,
        path: &[u8],
        stored: &Bytes,
    ) -> Result<Decrypted, Error> {
        let providers = self.providers();
        let providers = providers.of(resource);
        let mut failure = Error::NoProvider;
        if providers.is_empty() {
            return Decrypted::unencrypted(stored).ok_or(failure);
        }
        for (index, provider) in providers.into_iter().enumerate() {
            let Some(outcome) = provider.decrypt(path, stored).await else {
                continue;
            };
            self.metrics
                .transformed(resource, "from_storage", &provider.prefix, outcome.is_ok());
            match outcome {
                Ok(mut decrypted) => {
                    decrypted.is_stale |= index > 0;
                    return Ok(decrypted);
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Whether a KMS plugin is configured, or a reload could add one.
    pub fn may_use_kms(&self) -> bool {
        self.reloaded.is_some() || !self.providers().plugins().is_empty()
    }

    /// The result of the KMS plugins' last status checks.
    pub fn health(&self) -> Result<(), Error> {
        self.providers().health()
    }

    /// Describes every unhealthy KMS plugin, in the form of upstream's `kms-providers` check.
    pub fn health_failures(&self) -> Option<String> {
        let providers = self.providers();
        health::describe(providers.plugins().into_iter().map(kms::Kms::health))
    }

    /// Checks the KMS plugins and reloads the file until it is dropped. Returns at once if there is neither to do.
    pub async fn run(&self) {
        let check_plugins = async {
            while self.may_use_kms() {
                self.providers().check_plugins().await;
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::join!(check_plugins, self.follow_file());
    }

    async fn follow_file(&self) {
        let Some(path) = &self.reloaded else { return };
        let mut reported = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let failure = self.reload(path).await.err().map(|error| error.to_string());
            if let Some(error) = &failure
                && failure != reported
            {
                self.metrics.reloaded("failure");
                tracing::error!(
                    error,
                    ?path,
                    "cannot reload the encryption configuration; keeping the previous one"
                );
            }
            reported = failure;
        }
    }

    async fn reload(&self, path: &Path) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let file = tokio::fs::read(path).await.map_err(ConfigError::Read)?;
        if file == *self.file.read() {
            return Ok(());
        }
        let providers = Providers::new(config::parse(&file)?);
        providers.check_plugins().await;
        providers.health()?;
        self.install(providers, file);
        self.metrics.reloaded("success");
        tracing::info!(?path, "reloaded the encryption configuration");
        Ok(())
    }
}
