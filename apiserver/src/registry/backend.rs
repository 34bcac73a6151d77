//! The state of the registry layer: everything needed to read and write objects, and nothing about HTTP requests.

use std::sync::Arc;

use keelson_base::Shutdown;

use super::allocators::Allocators;
use super::crd::Followed;
use super::effects::Batches;
use super::reader::CacheReader;
use super::{Hub, Registry, traits};
use crate::cache::Progress;
use crate::cache::feed::Feed;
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
    /// Waits until the cache has a write, so that admission and authorization of the client's next request see it.
    pub async fn wrote(&self, hub: &Hub, revision: i64) {
        if traits::waits_for_cache(hub.kind.info()) {
            self.progress.wait_own_write(revision).await;
        }
    }
}
