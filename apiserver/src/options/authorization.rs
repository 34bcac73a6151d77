//! Flags of the authorizers that need configuration of their own.

use std::path::PathBuf;
use std::time::Duration;

use keelson_auth::Decision;
use keelson_auth::authz::config::Entry;
use keelson_auth::authz::webhook::{MatchConditions, Webhook};
use keelson_auth::limits::WEBHOOK_TIMEOUT_MAX;
use keelson_machinery::time::parse_std_duration;

#[derive(Clone, Debug, clap::Args)]
pub struct AuthzOptions {
    /// AuthorizationConfiguration file with the chain of authorizers. Reloaded on change.
    #[arg(long, conflicts_with_all = [
        "authorization_mode", "authorization_webhook_config_file", "authorization_webhook_version",
        "authorization_webhook_cache_authorized_ttl", "authorization_webhook_cache_unauthorized_ttl",
    ])]
    pub authorization_config: Option<PathBuf>,
    /// Policy file for the ABAC mode, with one JSON object per line.
    #[arg(long)]
    pub authorization_policy_file: Option<PathBuf>,
    /// Kubeconfig for the Webhook mode.
    #[arg(long)]
    pub authorization_webhook_config_file: Option<PathBuf>,
    /// API version of the SubjectAccessReviews sent to the webhook.
    #[arg(long, default_value = "v1beta1", value_parser = ["v1", "v1beta1"])]
    pub authorization_webhook_version: String,
    /// How long to cache the webhook's "allowed" responses.
    #[arg(long, default_value = "5m0s", value_parser = parse_std_duration)]
    pub authorization_webhook_cache_authorized_ttl: Duration,
    /// How long to cache the webhook's other responses.
    #[arg(long, default_value = "30s", value_parser = parse_std_duration)]
    pub authorization_webhook_cache_unauthorized_ttl: Duration,
}

impl AuthzOptions {
    /// The authorizer for one value of `--authorization-mode`.
    pub fn entry(&self, mode: &str) -> Entry {
        let kubeconfig = self
            .authorization_webhook_config_file
            .clone()
            .filter(|_| mode == "Webhook");
        Entry {
            kind: mode.to_owned(),
            name: if kubeconfig.is_some() {
                "default".to_owned()
            } else {
                mode.to_lowercase()
            },
            webhook: kubeconfig.map(|kubeconfig| Webhook {
                kubeconfig,
                version: self.authorization_webhook_version.clone(),
                timeout: WEBHOOK_TIMEOUT_MAX,
                authorized_ttl: self.authorization_webhook_cache_authorized_ttl,
                unauthorized_ttl: self.authorization_webhook_cache_unauthorized_ttl,
                on_failure: Decision::NoOpinion,
                conditions: MatchConditions::default(),
            }),
        }
    }
}
