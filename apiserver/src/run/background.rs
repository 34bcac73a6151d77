//! Starts and stops the background tasks.

use std::sync::Arc;

use keelson_base::Shutdown;
use tokio::task::{JoinHandle, JoinSet};

use super::advertised;
use crate::cache::feed::Feed;
use crate::controllers::{self, bootstrap};
use crate::handlers::{Api, aggregator};
use crate::long_work::always_aside;
use crate::options::Options;
use crate::storage::compact;
use crate::tasks::keep;

pub struct Background {
    /// Removes this server from the `kubernetes` Service before it ends.
    bootstrap: JoinHandle<()>,
    /// These outlive the listener: draining requests still need the caches and the store.
    others: JoinSet<()>,
}

impl Background {
    pub async fn stop(mut self) {
        let _ = self.bootstrap.await;
        self.others.shutdown().await;
    }
}

/// A task that restarts after a panic.
fn task<T, F: Future<Output = ()>>(
    name: &'static str,
    state: Arc<T>,
    run: impl Fn(Arc<T>) -> F,
) -> impl Future<Output = ()> {
    keep(name, move || run(state.clone()))
}

pub fn start(api: &Arc<Api>, options: &Options, done: bootstrap::Done) -> Background {
    let mut others = JoinSet::new();
    others.spawn(task("encryption", api.clone(), |api| async move {
        api.store.encryption().run().await
    }));
    for feed in api.override_feeds.values().chain([&api.feed]) {
        start_store(&mut others, feed, options);
    }
    others.spawn(task("CRD controller", api.clone(), |api| {
        always_aside(controllers::crd::run(api.backend.clone()))
    }));
    others.spawn(task("aggregator", api.clone(), aggregator::follow::run));
    others.spawn(task("shutdown delay", api.clone(), delay_shutdown));
    let authn = options.authn.clone();
    others.spawn(task("authentication ConfigMap", api.clone(), move |api| {
        bootstrap::authentication_config::keep(api.backend.clone(), authn.clone())
    }));

    let identity = identity(options);
    let bootstrap = tokio::spawn(task("bootstrap", api.clone(), move |api| {
        bootstrap::run(api.backend.clone(), identity.clone(), done.clone())
    }));
    Background { bootstrap, others }
}

fn start_store(tasks: &mut JoinSet<()>, feed: &Arc<Feed>, options: &Options) {
    let timeout = options
        .storage
        .etcd_healthcheck_timeout
        .max(options.storage.etcd_readycheck_timeout);
    tasks.spawn(task("store monitor", feed.clone(), move |feed| async move {
        feed.store().monitor(timeout).await
    }));
    tasks.spawn(task("watch cache", feed.clone(), |feed| {
        feed.run(Shutdown::default())
    }));
    let interval = options.store.etcd_compaction_interval;
    if !interval.is_zero() {
        tasks.spawn(task("compaction", feed.clone(), move |feed| {
            compact::run(feed.store().clone(), interval, Shutdown::default())
        }));
    }
}

async fn delay_shutdown(api: Arc<Api>) {
    api.terminating.wait().await;
    let delay = api.lifecycle.shutdown_delay_duration;
    tracing::info!(?delay, "shutting down");
    tokio::time::sleep(delay).await;
    api.shutdown.set();
}

fn identity(options: &Options) -> bootstrap::Identity {
    bootstrap::Identity {
        place: bootstrap::kubernetes_service::Place {
            address: advertised(options),
            port: options.serving.secure_port,
            node_port: options.serving.kubernetes_service_node_port,
        },
        hostname: bootstrap::identity_lease::hostname(),
        authentication: bootstrap::authentication_config::data(&options.authn),
    }
}
