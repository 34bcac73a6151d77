//! Starts and stops the background tasks.

use std::sync::Arc;

use keelson_base::Shutdown;
use tokio::task::{JoinHandle, JoinSet};

use super::advertised;
use crate::controllers::{self, bootstrap};
use crate::handlers::{Api, aggregator};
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
fn task<F: Future<Output = ()>>(
    name: &'static str,
    api: Arc<Api>,
    run: impl Fn(Arc<Api>) -> F,
) -> impl Future<Output = ()> {
    keep(name, move || run(api.clone()))
}

pub fn start(api: &Arc<Api>, options: &Options, done: bootstrap::Done) -> Background {
    let mut others = JoinSet::new();
    others.spawn(task("encryption", api.clone(), |api| async move {
        api.store.encryption().run().await
    }));
    let timeout = options
        .storage
        .etcd_healthcheck_timeout
        .max(options.storage.etcd_readycheck_timeout);
    others.spawn(task("store monitor", api.clone(), move |api| async move {
        api.store.monitor(timeout).await
    }));
    others.spawn(task("watch cache", api.clone(), |api| {
        api.feed.clone().run(Shutdown::default())
    }));
    others.spawn(task("CRD controller", api.clone(), |api| {
        controllers::crd::run(api.backend.clone())
    }));
    others.spawn(task("aggregator", api.clone(), aggregator::follow::run));
    others.spawn(task("shutdown delay", api.clone(), delay_shutdown));
    let authn = options.authn.clone();
    others.spawn(task("authentication ConfigMap", api.clone(), move |api| {
        bootstrap::authentication_config::keep(api.backend.clone(), authn.clone())
    }));
    let interval = options.store.etcd_compaction_interval;
    if !interval.is_zero() {
        others.spawn(task("compaction", api.clone(), move |api| {
            compact::run(api.store.clone(), interval, api.shutdown.clone())
        }));
    }
    let identity = identity(options);
    let bootstrap = tokio::spawn(task("bootstrap", api.clone(), move |api| {
        bootstrap::run(api.backend.clone(), identity.clone(), done.clone())
    }));
    Background { bootstrap, others }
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
