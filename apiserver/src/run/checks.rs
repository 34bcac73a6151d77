//! The checks behind `/livez`, `/readyz` and `/healthz`.

use std::sync::Arc;

use keelson_base::health::Checks;
use keelson_base::log_lines;

use crate::cache::feed::Feed;
use crate::controllers::bootstrap;
use crate::registry::Backend;

/// By upstream's names. Readiness: the caches are full, custom resources are served, the server's own objects exist, and it
/// is to go on.
pub fn checks(backend: &Backend, done: &bootstrap::Done) -> Checks {
    let Backend {
        feed,
        followed,
        shutdown,
        ..
    } = backend;
    let connected = |feed: &Arc<Feed>| {
        let feed = feed.clone();
        move || holds(feed.is_connected(), "the store does not answer")
    };
    let (informers, hooks) = (feed.clone(), done.clone());
    let (followed, shutdown) = (followed.clone(), shutdown.clone());
    Checks::default()
        .live("log", || holds(!log_lines::are_blocked(), "logging blocked"))
        .live("etcd", connected(feed))
        .ready("etcd-readiness", connected(feed))
        .ready("informer-sync", move || {
            holds(informers.is_ready(), "the caches are being filled")
        })
        .started("poststarthook/crd-informer-synced", move || {
            let why = "the definitions of custom resources are not served yet";
            holds(followed.has_started(), why)
        })
        .started("poststarthook/rbac/bootstrap-roles", move || {
            holds(hooks.is_done(), "the server's own objects are not there yet")
        })
        .ready("shutdown", move || {
            holds(!shutdown.is_set(), "process is shutting down")
        })
}

fn holds(condition: bool, otherwise: &str) -> Result<(), String> {
    condition.then_some(()).ok_or_else(|| otherwise.to_owned())
}
