//! The provider-independent controllers.

mod node;
mod route;
mod service;

use std::sync::Arc;
use std::time::Duration;

use keelson_base::Shutdown;
use keelson_client::{Informers, Key, Object, Recorder};
use keelson_controller::runtime::WorkError;
use keelson_controller::{Executor, Metrics, Queue, drive};
use tokio::task::JoinSet;

use crate::flags::{Controller, Flags};
use crate::provider::Provider;

/// When to sync the key again, if at all.
type Synced = Result<Option<Duration>, WorkError>;

pub struct Context<P> {
    pub provider: P,
    pub informers: Informers,
    pub executor: Executor,
    pub recorder: Recorder,
    pub metrics: Metrics,
    pub shutdown: Shutdown,
}

/// Runs the enabled controllers until shutdown. Dropping the future stops them all.
pub async fn run<P: Provider>(context: Arc<Context<P>>, flags: &Flags) {
    let mut tasks = JoinSet::new();
    if flags.runs(Controller::Node) {
        tasks.spawn(node::run(context.clone()));
    }
    if flags.runs(Controller::Route) {
        tasks.spawn(route::run(
            context.clone(),
            flags.cluster_cidr.clone(),
            flags.route_reconciliation_period,
        ));
    }
    if flags.runs(Controller::Service) {
        tasks.spawn(service::run(context, flags.node_address_ports.0.clone()));
    }
    tasks.join_all().await;
}

impl<P> Context<P> {
    /// A queue whose slow pass visits the relevant objects of a kind.
    fn queue_with_slow_pass<K: Object>(&self, is_relevant: fn(&K) -> bool) -> Queue<Key> {
        let (queue, informer) = (Queue::default(), self.informers.get::<K>());
        queue.add_source(move || {
            let relevant = informer.list().into_iter().filter(|object| is_relevant(object));
            relevant.map(|object| Key::of(&*object)).collect()
        });
        queue
    }

    /// Queues the `key` of every object that changes, and syncs one key at a time.
    async fn work<K: Object, F>(
        &self,
        name: &'static str,
        queue: Queue<Key>,
        key: fn(&K) -> Key,
        sync: impl Fn(Key) -> F,
    ) where
        F: Future<Output = Synced> + Send + 'static,
    {
        let mut changes = self.informers.get::<K>().subscribe();
        let mut worker = std::pin::pin!(drive(
            name,
            queue.clone(),
            1,
            self.metrics.clone(),
            self.shutdown.clone(),
            sync
        ));
        loop {
            tokio::select! {
                () = &mut worker => return,
                change = changes.recv() => queue.add(key(change.object())),
            }
        }
    }
}

fn failed(error: impl std::error::Error) -> WorkError {
    WorkError {
        error: keelson_base::error::chain(&error),
        expected: false,
    }
}
