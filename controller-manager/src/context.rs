//! The clients, caches and configuration that a controller starts with.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use keelson_base::Shutdown;
use keelson_client::{Cache, Informer, Informers, Key, Object, Progress, Recorder};
use keelson_controller::runtime::WorkError;
use keelson_controller::{Controller, Executor, Failure, Metrics, Plan, Planner, Queue, drive, run_planner};
use kube::Client;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::Config;
use crate::limits;
use crate::pod_cache::{self, CachedPod, WithoutNodeFields};

/// What a controller needs to run. Informers and metrics are shared. With service account credentials, each controller
/// has its own client.
pub struct Context {
    /// The process's configuration.
    pub config: Arc<Config>,
    /// For the controller's own requests.
    pub client: Client,
    /// Records events. Call `for_source` first.
    pub recorder: Recorder,
    /// Set when the process ends.
    pub shutdown: Shutdown,
    /// The autoscalers' default window. `Config` is a released type and cannot gain a field.
    pub(crate) downscale_stabilization: Duration,
    /// The interval at which each controller plans all its objects again.
    pub(crate) slow_pass_period: Duration,
    informers: Informers,
    metrics: Metrics,
    /// The caches that must sync before this controller starts.
    needs: Mutex<Vec<watch::Receiver<Progress>>>,
    /// All controllers' tasks, awaited at the end.
    tasks: Arc<Mutex<JoinSet<()>>>,
}

impl Context {
    /// The shared context, from which `of_controller` derives the others.
    pub fn new(
        config: Arc<Config>,
        client: Client,
        informers: Informers,
        recorder: Recorder,
        metrics: Metrics,
        shutdown: Shutdown,
    ) -> Self {
        Self {
            config,
            client,
            recorder,
            shutdown,
            downscale_stabilization: Duration::from_secs(300),
            slow_pass_period: Duration::from_secs(600),
            informers,
            metrics,
            needs: Mutex::default(),
            tasks: Arc::default(),
        }
    }

    /// The context of one controller, acting through `client`.
    pub fn of_controller(&self, client: Client) -> Self {
        Self {
            config: self.config.clone(),
            client,
            recorder: self.recorder.clone(),
            shutdown: self.shutdown.clone(),
            downscale_stabilization: self.downscale_stabilization,
            slow_pass_period: self.slow_pass_period,
            informers: self.informers.clone(),
            metrics: self.metrics.clone(),
            needs: Mutex::default(),
            tasks: self.tasks.clone(),
        }
    }

    /// The shared cache of a kind; the controller will wait for it.
    pub fn informer<K: Object>(&self) -> Informer<K> {
        let informer = self.informers.get::<K>();
        self.needs.lock().push(informer.follow());
        informer
    }

    /// Like [`Self::informer`], for a kind that one controller reads. `trim` drops the fields that it does not need.
    pub(crate) fn trimmed_informer<K: Object>(&self, trim: fn(&mut K)) -> Informer<K> {
        let informer = self.informers.get_trimmed(trim);
        self.needs.lock().push(informer.follow());
        informer
    }

    /// Calls `start` once the API server serves a kind that older servers lack. Until then it has no cache, so
    /// readiness does not wait for it.
    pub(crate) fn once_served<K: Object>(&self, start: impl FnOnce(&Self) + Send + 'static) {
        let context = self.of_controller(self.client.clone());
        self.spawn_synced(async move {
            let client = context.watch_client();
            tokio::select! {
                () = keelson_controller::until_served::<K>(&client, async {}) => start(&context),
                () = context.shutdown.wait() => {}
            }
        });
    }

    /// The shared cache of nodes, without their images. A node's status must therefore be patched, not replaced.
    pub(crate) fn nodes(&self) -> Informer<Node> {
        self.trimmed_informer(|node: &mut Node| {
            if let Some(status) = &mut node.status {
                status.images = None;
            }
        })
    }

    /// The cache of pods that the built-in controllers share.
    pub(crate) fn cached_pods(&self) -> Informer<CachedPod> {
        let informer = self.informers.get_with_decoding_thread();
        self.needs.lock().push(informer.follow());
        informer
    }

    /// A shared cache of pods, without the fields that only nodes need. The built-in controllers use a smaller one.
    pub fn pods(&self) -> Informer<Pod> {
        let informer = self.informers.get_projected::<WithoutNodeFields>(pod_cache::trim);
        self.needs.lock().push(informer.follow());
        informer
    }

    /// A filtered cache for this controller alone.
    pub fn filtered<K: Object>(
        &self,
        api: kube::Api<K>,
        config: kube::runtime::watcher::Config,
    ) -> Informer<K> {
        let informer = keelson_client::informer(api, config);
        self.needs.lock().push(informer.follow());
        informer
    }

    /// A client for watches, under the process's own identity.
    pub fn watch_client(&self) -> Client {
        self.informers.client().clone()
    }

    /// An executor whose Events come from `source`.
    pub fn executor(&self, source: &str) -> Executor {
        let recorder = self.recorder.for_source(source);
        Executor::new(self.client.clone(), self.informers.clone(), recorder)
    }

    /// Runs a controller in the background once its caches have synced.
    pub fn run(&self, controller: Arc<dyn Controller>, queue: Queue<Key>, source: &str, workers: usize) {
        self.run_planner(controller, queue, source, workers);
    }

    /// Like [`Self::run`], for a [`Planner`].
    pub(crate) fn run_planner(&self, planner: impl Planner, queue: Queue<Key>, source: &str, workers: usize) {
        let (executor, metrics) = (self.executor(source), self.metrics.clone());
        let shutdown = self.shutdown.clone();
        queue.set_slow_pass_period(self.slow_pass_period);
        self.spawn_synced(run_planner(
            Arc::new(planner),
            queue,
            executor,
            workers,
            metrics,
            shutdown,
        ));
    }

    /// Runs a controller that consists of one function, called for each queued object that still exists.
    pub fn run_each<K: Object>(
        &self,
        name: &'static str,
        objects: &Informer<K>,
        queue: Queue<Key>,
        workers: usize,
        plan: impl Fn(&K, Timestamp) -> Plan + Send + Sync + 'static,
    ) {
        let objects = objects.clone();
        self.run(Arc::new(PerObject { name, objects, plan }), queue, name, workers);
    }

    /// Runs a worker that makes its own API requests instead of returning a plan.
    pub fn drive<K, F, Fut>(&self, name: &'static str, queue: Queue<K>, workers: usize, work: F)
    where
        K: Clone + Eq + std::hash::Hash + Send + Sync + std::fmt::Debug + 'static,
        F: Fn(K) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Option<Duration>, WorkError>> + Send + 'static,
    {
        let (metrics, shutdown) = (self.metrics.clone(), self.shutdown.clone());
        queue.set_slow_pass_period(self.slow_pass_period);
        self.spawn_synced(drive(name, queue, workers, metrics, shutdown, work));
    }

    /// Runs a task in the background once the controller's caches have synced.
    pub fn spawn_synced(&self, task: impl Future<Output = ()> + Send + 'static) {
        let needs = self.needs.lock().clone();
        let shutdown = self.shutdown.clone();
        self.tasks.lock().spawn(async move {
            let filled = async {
                for mut progress in needs {
                    // An error means that the process is shutting down.
                    let _ = progress.wait_for(|p| p.synced).await;
                }
            };
            tokio::select! {
                () = filled => task.await,
                () = shutdown.wait() => {}
            }
        });
    }

    /// Returns when every controller has ended after shutdown.
    pub async fn ended(&self) {
        self.shutdown.wait().await;
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        let all = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(limits::END_WAIT, all).await.is_err() {
            tracing::warn!("timed out waiting for controllers to stop; requests in flight may be aborted");
        }
    }
}

struct PerObject<K, F> {
    name: &'static str,
    objects: Informer<K>,
    plan: F,
}

impl<K: Object, F: Fn(&K, Timestamp) -> Plan + Send + Sync + 'static> Controller for PerObject<K, F> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn plan(&self, key: &Key, now: Timestamp, _: Option<&Failure>) -> Plan {
        let object = self.objects.get_key(key);
        object.map_or_else(Plan::nothing, |object| (self.plan)(&object, now))
    }
}
