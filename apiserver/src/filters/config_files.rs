//! Reloads the authentication and authorization configuration files.
//!
//! A task checks them, because applying one may wait for an issuer. Content that cannot be applied leaves the previous
//! content in effect and is retried at each check, since an issuer or a file that it refers to may appear later.

use std::path::PathBuf;

use keelson_auth::authn::config::AuthenticationConfig;
use keelson_auth::authz;

use super::stamps::{CHECK_INTERVAL, Stamps, stamps};
use crate::controllers::bootstrap::identity_lease;
use crate::handlers::Api;
use crate::options::Options;

#[derive(Clone, Copy)]
enum Subject {
    Authentication,
    Authorization,
}

/// A watched file.
pub(crate) struct ConfigFile {
    subject: Subject,
    path: PathBuf,
    stamps: Stamps,
}

impl ConfigFile {
    /// Call it before the files are first read, so that no change is missed.
    pub fn all(options: &Options) -> Vec<Self> {
        let files = [
            (
                Subject::Authentication,
                &options.external_authn.authentication_config,
            ),
            (Subject::Authorization, &options.authz.authorization_config),
        ];
        let watched = files.into_iter().filter_map(|(subject, path)| {
            Some(Self {
                subject,
                stamps: stamps(path.as_slice()),
                path: path.clone()?,
            })
        });
        watched.collect()
    }

    /// Applies each change of the file. Never returns.
    pub async fn keep(mut self, api: &Api) {
        let metrics = match self.subject {
            Subject::Authentication => &api.metrics.authentication_reloads,
            Subject::Authorization => &api.metrics.authorization_reloads,
        };
        let server_id = identity_lease::name(&identity_lease::hostname());
        if let Ok(content) = std::fs::read(&self.path) {
            metrics.set_content(&server_id, &content);
        }
        let mut has_failed = false;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let current = stamps(std::slice::from_ref(&self.path));
            let has_changed = std::mem::replace(&mut self.stamps, current) != self.stamps;
            if !has_changed && !has_failed {
                continue;
            }
            let outcome = self.apply(api).await;
            has_failed = outcome.is_err();
            match outcome {
                Ok(content) => {
                    metrics.set_content(&server_id, &content);
                    metrics.record(&server_id, "success");
                    tracing::info!(file = ?self.path, "configuration reloaded");
                }
                Err(error) if has_changed => {
                    metrics.record(&server_id, "failure");
                    tracing::warn!(file = ?self.path, "reload failed; keeping the previous content: {error:#}");
                }
                Err(_) => {}
            }
        }
    }

    /// Returns the content that is now in effect.
    async fn apply(&self, api: &Api) -> anyhow::Result<Vec<u8>> {
        let content = std::fs::read(&self.path)?;
        match self.subject {
            Subject::Authentication => {
                let config = AuthenticationConfig::parse(&content, api.auth.verifier.issuers())?;
                api.token_authenticators.reload(config).await?;
            }
            Subject::Authorization => api.authorizers.configure(authz::config::parse(&content)?)?,
        }
        Ok(content)
    }
}
