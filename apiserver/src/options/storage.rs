//! Flags for encryption at rest and the store's health checks.

use std::path::PathBuf;
use std::time::Duration;

use keelson_machinery::time::parse_std_duration;

#[derive(Clone, Debug, clap::Args)]
pub struct StorageOptions {
    /// EncryptionConfiguration file that selects the resources to encrypt in the store, and their keys.
    #[arg(long)]
    pub encryption_provider_config: Option<PathBuf>,
    /// Reload --encryption-provider-config when the file changes.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true", action = clap::ArgAction::Set)]
    pub encryption_provider_config_automatic_reload: bool,
    /// How long the store may be unresponsive before the etcd health check fails.
    #[arg(long, default_value = "2s", value_parser = parse_std_duration)]
    pub etcd_healthcheck_timeout: Duration,
    /// How long the store may be unresponsive before the etcd-readiness check fails.
    #[arg(long, default_value = "2s", value_parser = parse_std_duration)]
    pub etcd_readycheck_timeout: Duration,
}
