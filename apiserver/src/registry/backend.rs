//! The state of the registry layer: everything needed to read and write objects, and nothing about HTTP requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use keelson_base::Shutdown;
use keelson_machinery::{ObjectReader, Status};

use super::allocators::Allocators;
use super::crd::Followed;
use super::effects::Batches;
use super::reader::CacheReader;
use super::{Hub, Registry, peers, traits};
use crate::cache::Progress;
use crate::cache::feed::Feed;
use crate::limits::{CACHE_WAIT, PEERS_WAIT};
use crate::metrics::Metrics;
use crate::options::lifecycle::LifecycleOptions;
use crate::outbound::webhook;
use crate::storage::Etcd;
use crate::storage::keys::Keys;
use crate::storage::leases::Leases;

/// The store, the caches and the resources they hold.
pub struct Backend {
    pub store: Etcd,
    pub keys: Keys,
    pub leases: Leases,
    pub progress: Progress,
    pub feed: Arc<Feed>,
    /// The feeds of `--etcd-servers-overrides`, by storage prefix.
    pub override_feeds: BTreeMap<&'static str, Arc<Feed>>,
    pub registry: Arc<Registry>,
    pub followed: Followed,
    pub reader: Arc<CacheReader>,
    pub allocators: Allocators,
    pub batches: Batches,
    pub webhooks: webhook::Clients,
    pub metrics: Metrics,
    pub lifecycle: LifecycleOptions,
    /// Set at SIGTERM: the server reports itself unready but still serves.
    pub terminating: Shutdown,
    /// Set after `--shutdown-delay-duration`: the listener closes and requests drain.
    pub shutdown: Shutdown,
}

impl Backend {
    /// Fails while the cache of a resource with a separate store is not yet filled.
    pub async fn wait_synced(&self, hub: &Hub) -> Result<(), Status> {
        let prefix = &*hub.storage_prefix;
        match self.override_feeds.get(prefix) {
            Some(feed) if !feed.wait_ready(CACHE_WAIT).await => Err(Status::service_unavailable(format!(
                "the cache of {prefix} is not synced: check --etcd-servers-overrides"
            ))),
            _ => Ok(()),
        }
    }

    /// The minor version to answer a request with. While that is behind, it first learns whether another server has moved on,
    /// so that no client sees a new resource there and then misses it here.
    pub(crate) async fn current_minor(&self) -> u32 {
        let minor = &self.registry.minor;
        if minor.is_behind() {
            // Without the store, the cache is the best that is known.
            let _ = Box::pin(tokio::time::timeout(PEERS_WAIT, self.progress.wait_current())).await;
            let leases = self.reader.list(&peers::LEASES, Some(peers::NAMESPACE));
            let api_services = self.reader.list(&peers::API_SERVICES, None);
            minor.raise(peers::reached(&peers::peers(&leases), &api_services));
        }
        minor.get()
    }

    /// Waits until the cache has a write, so that admission and authorization of the client's next request see it.
    pub async fn wrote(&self, hub: &Hub, revision: i64) {
        if traits::waits_for_cache(hub.kind.info()) {
            hub.progress().wait_own_write(revision).await;
        }
    }
}
