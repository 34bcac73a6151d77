//! Builds the storage, cache and registry layers from the flags.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context as _;
use keelson_base::Shutdown;
use keelson_encryption::Encryption;

use crate::cache::Progress;
use crate::cache::feed::Feed;
use crate::controllers::bootstrap::identity_lease;
use crate::metrics::Metrics;
use crate::options::{Options, RuntimeConfig};
use crate::outbound::{dial, service, webhook};
use crate::registry::allocators::Allocators;
use crate::registry::crd;
use crate::registry::reader::CacheReader;
use crate::registry::{Backend, Registry};
use crate::storage::Etcd;
use crate::storage::endpoints::EndpointOptions;
use crate::storage::identity::{ID_FILE_VARIABLE, Identity};
use crate::storage::keys::Keys;
use crate::storage::leases::Leases;

pub fn backend(options: &Options, shutdown: &Shutdown) -> anyhow::Result<Backend> {
    let own = options
        .store
        .etcd_certfile
        .clone()
        .zip(options.store.etcd_keyfile.clone());
    let metrics = Metrics::default();
    let encryption = Arc::new(encryption(options, &metrics)?);
    let keys = Keys::new(&options.store.etcd_prefix);
    let connect = |servers: &[String], identity| {
        let endpoints = EndpointOptions {
            servers: servers.to_vec(),
            ca: options.store.etcd_cafile.clone(),
            cert_key: own.clone(),
        };
        let store = Etcd::with_identity(&endpoints, identity)?;
        anyhow::Ok(Progress::start(
            store.with_encryption(encryption.clone()),
            &keys.other("progress"),
        ))
    };
    let progress = connect(&options.store.etcd_servers, store_identity()?)?;
    let mut overrides = BTreeMap::new();
    for entry in &options.storage.etcd_servers_overrides {
        overrides.insert(
            entry.storage_prefix,
            connect(&entry.servers, Identity::default()).context("--etcd-servers-overrides")?,
        );
    }
    let registry = registry(options, &keys, &progress, &overrides)?;
    let new_feed = |progress: &Progress, routes| {
        Arc::new(Feed::new(
            progress.store().clone(),
            keys.root(),
            routes,
            progress.clone(),
        ))
    };
    let (mut routes, mut override_feeds) = (registry.routes(), BTreeMap::new());
    for (prefix, progress) in overrides {
        override_feeds.insert(
            prefix,
            new_feed(&progress, routes.remove_entry(prefix).into_iter().collect()),
        );
    }
    let feed = new_feed(&progress, routes);
    let reader = Arc::new(CacheReader::new(registry.clone()));
    let webhooks = webhook_clients(options, &registry, &reader);
    Ok(Backend {
        allocators: Allocators::new(options, &keys)?,
        store: progress.store().clone(),
        keys,
        override_feeds,
        leases: Leases::new(options.event_ttl.as_secs().cast_signed()),
        progress,
        feed,
        registry,
        batches: Default::default(),
        followed: crd::Followed::default(),
        reader,
        webhooks,
        metrics,
        lifecycle: options.lifecycle.clone(),
        terminating: shutdown.clone(),
        shutdown: Shutdown::default(),
    })
}

fn webhook_clients(options: &Options, registry: &Registry, reader: &Arc<CacheReader>) -> webhook::Clients {
    let services = dial::Services {
        reader: reader.clone(),
        by_endpoint: options.authn.enable_aggregator_routing,
    };
    let slices = registry
        .cached(&service::SLICES)
        .map(|served| served.hub.cache.clone());
    webhook::Clients::new(services).with_slices(slices)
}

fn registry(
    options: &Options,
    keys: &Keys,
    progress: &Progress,
    overrides: &BTreeMap<&str, Progress>,
) -> anyhow::Result<Arc<Registry>> {
    let primary = options.services.service_cluster_ip_range.first();
    let ipv6_first = primary.is_some_and(|range| range.contains(':'));
    let mut registry = Registry::for_cluster(progress, overrides, ipv6_first);
    registry.runtime_config = RuntimeConfig::parse(&options.runtime_config)?;
    registry.defer_large_caches(keys);
    Ok(Arc::new(registry))
}

/// The file comes from the environment, so that upstream's binary can run with the same flags.
fn store_identity() -> anyhow::Result<Identity> {
    Ok(
        match std::env::var_os(ID_FILE_VARIABLE).filter(|file| !file.is_empty()) {
            Some(file) => Identity::from_file(file.into())?,
            None => Identity::default(),
        },
    )
}

fn encryption(options: &Options, metrics: &Metrics) -> anyhow::Result<Encryption> {
    let reload = options.storage.encryption_provider_config_automatic_reload;
    let Some(path) = &options.storage.encryption_provider_config else {
        anyhow::ensure!(
            !reload,
            "--encryption-provider-config-automatic-reload requires --encryption-provider-config"
        );
        return Ok(Encryption::default());
    };
    let id = identity_lease::name(&identity_lease::hostname());
    Encryption::load(path, reload, metrics.registry(), &id)
        .with_context(|| format!("--encryption-provider-config {}", path.display()))
}
