//! Flags for encryption at rest, separate stores and the store's health checks.

use std::path::PathBuf;
use std::time::Duration;

use keelson_machinery::time::parse_std_duration;

#[derive(Clone, Debug, clap::Args)]
pub struct StorageOptions {
    /// EncryptionConfiguration file that selects the resources to encrypt in the store, and their keys.
    #[arg(long)]
    pub encryption_provider_config: Option<PathBuf>,
    /// Reload --encryption-provider-config when the file changes.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub encryption_provider_config_automatic_reload: bool,
    /// Separate stores for Events or Leases, comma separated: /events#URL;URL or coordination.k8s.io/leases#URL;URL. They use the
    /// same TLS files. Existing objects are not moved.
    #[arg(long, value_delimiter = ',', value_parser = store_override)]
    pub etcd_servers_overrides: Vec<StoreOverride>,
    /// How long the store may be unresponsive before the etcd health check fails.
    #[arg(long, default_value = "2s", value_parser = parse_std_duration)]
    pub etcd_healthcheck_timeout: Duration,
    /// How long the store may be unresponsive before the etcd-readiness check fails.
    #[arg(long, default_value = "2s", value_parser = parse_std_duration)]
    pub etcd_readycheck_timeout: Duration,
}

/// One entry of `--etcd-servers-overrides`.
#[derive(Clone, Debug)]
pub struct StoreOverride {
    pub storage_prefix: &'static str,
    pub servers: Vec<String>,
}

fn store_override(text: &str) -> Result<StoreOverride, &'static str> {
    let (resource, servers) = text.split_once('#').ok_or("expected GROUP/RESOURCE#URL;URL")?;
    let storage_prefix = match resource {
        "/events" | "events.k8s.io/events" => "events",
        "coordination.k8s.io/leases" => "leases",
        // Admission and authorization rely on all other resources sharing one revision.
        _ => return Err("only /events and coordination.k8s.io/leases can have separate stores"),
    };
    Ok(StoreOverride {
        storage_prefix,
        servers: servers.split(';').map(str::to_owned).collect(),
    })
}
