//! Keeps the routes, endpoints and certificates current. Without the API server, the last state stays in use.

mod demand;
pub mod gateways;
pub mod lanes;
mod loops;
mod tenants;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use keelson_client::{Event, Informer, Informers, Key, Object, informer};
use kube::runtime::watcher;
use kube::{Api, Client};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::MissedTickBehavior;

use crate::cache::{Cache, Changes};
use crate::credentials;
use crate::ingress::compile::Compiler;
use crate::ingress::tenant::Tenants;
use crate::limits::{SLOW_PASS_INTERVAL, UPDATE_INTERVAL_MIN};
use crate::program::COMPONENT;
use crate::routing::backend::service_of;
use crate::routing::challenges;
use crate::routing::configuration::Configuration;
use crate::routing::proxy_ports::ProxyPorts;
use crate::state::State;
use gateways::GatewayApi;
use lanes::Lanes;

pub struct Watches {
    pub state: Arc<State>,
    pub informers: Informers,
    /// The name under which this proxy is published.
    node: Option<String>,
    proxy_ports: Mutex<Arc<ProxyPorts>>,
    pub ingresses: Arc<Cache<Ingress>>,
    pub services: Arc<Cache<Service>>,
    pub slices: Arc<Cache<EndpointSlice>>,
    /// Of those three.
    changes: Arc<Changes>,
    classes: Informer<IngressClass>,
    settings: Informer<ConfigMap>,
    /// Derived from those two.
    pub configuration: watch::Sender<Arc<Configuration>>,
    /// The record of host owners, and the pending ACME challenges.
    owners: Informer<ConfigMap>,
    /// The controller's copies of the TLS Secrets in use.
    pub copies: Informer<Secret>,
    tenants: Mutex<Tenants>,
    table_outdated: Arc<Notify>,
    /// Signals that the proxy has a new table.
    pub routes_updated: watch::Sender<()>,
    /// Signals a change of endpoints, or of an Ingress's status.
    pub endpoints_updated: watch::Sender<()>,
    pub gateway_api: watch::Sender<GatewayApi>,
}

impl Watches {
    /// Waits for the settings, which have the limits of the caches.
    pub async fn start(client: &Client, state: Arc<State>, node: Option<String>) -> Self {
        let informers = Informers::new(client.clone());
        let own_settings = watcher::Config::default().fields(&format!("metadata.name={COMPONENT}"));
        let settings: Informer<ConfigMap> =
            informer(Api::namespaced(client.clone(), "kube-system"), own_settings);
        let classes = informers.get();
        let owners = informer(
            Api::namespaced(client.clone(), COMPONENT),
            watcher::Config::default(),
        );
        let copies = informer(
            Api::namespaced(client.clone(), COMPONENT),
            watcher::Config::default(),
        );
        tokio::join!(informers.synced(), settings.synced());
        let configuration = Configuration::read(&settings.list().pop().unwrap_or_default(), &classes.list());
        let changes = Arc::default();
        Self {
            ingresses: Cache::start(client, None, &configuration.settings, &changes),
            services: Cache::start(client, None, &configuration.settings, &changes),
            slices: Cache::start(client, None, &configuration.settings, &changes),
            changes,
            classes,
            settings,
            configuration: watch::Sender::new(Arc::new(configuration)),
            owners,
            copies,
            informers,
            tenants: Mutex::default(),
            state,
            node,
            proxy_ports: Mutex::default(),
            table_outdated: Arc::default(),
            routes_updated: watch::Sender::new(()),
            endpoints_updated: watch::Sender::new(()),
            gateway_api: watch::Sender::default(),
        }
    }

    /// Starts at its first use, which on a worker is when the Gateway API is installed.
    pub fn namespace_informer(&self) -> Informer<Namespace> {
        self.informers
            .get_trimmed(|namespace: &mut Namespace| namespace.metadata.annotations = None)
    }

    pub fn slices_of(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        let mut slices = self.slices.namespace(&service.namespace).objects;
        slices.retain(|slice| service_of(slice) == Some(&service.name));
        slices
    }

    pub fn settings(&self) -> Arc<ConfigMap> {
        self.settings.list().pop().unwrap_or_default()
    }

    fn proxy_ports(&self) -> Arc<ProxyPorts> {
        self.proxy_ports.lock().clone()
    }

    /// Keeps the certificates and credentials of the state current. Only a proxy needs them.
    pub fn load_copies(&self) {
        let state = self.state.clone();
        self.copies.on(move |event| {
            let Some(reference) = credentials::copy::reference_of(event.object()) else {
                return;
            };
            let data = event
                .object()
                .data
                .as_ref()
                .filter(|_| !matches!(event, Event::Deleted(_)));
            let loaded = data
                .map(|data| credentials::load(reference.purpose, data))
                .transpose();
            let loaded = loaded.inspect_err(|error| tracing::warn!("the copy of {reference} {error}"));
            state.set_credentials(reference, loaded.ok().flatten());
        });
    }

    pub fn has_challenges(&self) -> bool {
        self.owners.get(COMPONENT, challenges::NAME).is_some()
    }

    /// Returns once the state is current, and keeps updating it in the background.
    pub async fn feed(self: Arc<Self>) {
        tokio::join!(
            self.ingresses.synced(),
            self.services.synced(),
            self.slices.synced(),
            self.owners.synced(),
            self.copies.synced()
        );
        let reconfigured = Arc::new(Notify::new());
        notify_on(&self.classes, &reconfigured);
        notify_on(&self.settings, &reconfigured);
        let (target, table_outdated) = (self.state.clone(), self.table_outdated.clone());
        self.owners.on(move |event| match event {
            _ if gateways::recorded_namespace(event.object()).is_some() => {}
            _ if event.object().metadata.name.as_deref() != Some(challenges::NAME) => {
                table_outdated.notify_one()
            }
            Event::Deleted(_) => target.challenges.write().clear(),
            _ => *target.challenges.write() = challenges::read(event.object()),
        });
        loops::follow(self.clone()).await;
        self.configure();
        let watches = self.clone();
        let lanes = blocking(move || Lanes::new(watches)).await;
        let mut compiler = self.update_routes(Compiler::default()).await;
        tokio::spawn(lanes.run());
        tokio::spawn(gateways::run(self.clone()));
        tokio::spawn(async move {
            let first_pass = tokio::time::Instant::now() + SLOW_PASS_INTERVAL;
            let mut slow_pass = tokio::time::interval_at(first_pass, SLOW_PASS_INTERVAL);
            slow_pass.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                tokio::select! {
                    _ = slow_pass.tick() => self.configure(),
                    () = reconfigured.notified() => self.configure(),
                    () = self.table_outdated.notified() => compiler = self.update_routes(compiler).await,
                }
                tokio::time::sleep(UPDATE_INTERVAL_MIN).await;
            }
        });
    }

    /// Reads the settings, and has all routes built again from the caches. New routes wake the controller's tasks.
    fn configure(&self) {
        let configuration = Arc::new(Configuration::read(&self.settings(), &self.classes.list()));
        self.ingresses.configure(&configuration.settings);
        self.services.configure(&configuration.settings);
        self.slices.configure(&configuration.settings);
        self.configuration.send_replace(configuration);
        self.changes.add(self.ingresses.namespaces());
        self.table_outdated.notify_one();
    }

    async fn update_routes(&self, mut compiler: Compiler) -> Compiler {
        let (configuration, state) = (self.configuration.borrow().clone(), self.state.clone());
        let (tenants, record) = (self.tenants.lock().clone(), self.owners.list());
        let compiler = blocking(move || {
            let began = std::time::Instant::now();
            state.set_table(compiler.compile(&configuration, tenants, record));
            tracing::debug!(took = ?began.elapsed(), "updated the routing table");
            compiler
        })
        .await;
        self.routes_updated.send_replace(());
        compiler
    }
}

/// Runs `work` on another thread than the watches.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The process is ending.
        Err(_) => std::future::pending().await,
    }
}

fn notify_on<K: Object>(informer: &Informer<K>, notify: &Arc<Notify>) {
    let notify = notify.clone();
    informer.on(move |_| notify.notify_one());
}
