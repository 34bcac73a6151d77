//! Keeps the proxy's routes, endpoints and certificates current. Without the API server, the last state stays in use.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use keelson_client::{Event, Informer, Informers, Key, Object, informer};
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt};
use tokio::sync::{Notify, watch};

use crate::certificate;
use crate::limits::UPDATE_INTERVAL_MIN;
use crate::program::COMPONENT;
use crate::proxy::Shared;
use crate::routing::Table;
use crate::routing::compile::{Compiler, Objects};
use crate::routing::protection::is_controller_annotation;

pub const SERVICE_LABEL: &str = "kubernetes.io/service-name";

pub struct Watches {
    pub informers: Informers,
    pub ingresses: Informer<Ingress>,
    classes: Informer<IngressClass>,
    pub services: Informer<Service>,
    pub slices: Informer<EndpointSlice>,
    settings: Informer<ConfigMap>,
    owners: Informer<ConfigMap>,
    /// The controller's copies of the TLS Secrets in use.
    pub copies: Informer<Secret>,
    /// Signals that the proxy has a new table.
    pub routes_updated: watch::Sender<()>,
    pub endpoints_updated: watch::Sender<()>,
}

impl Watches {
    pub fn start(client: &Client) -> Self {
        let informers = Informers::new(client.clone());
        let own_settings = watcher::Config::default().fields(&format!("metadata.name={COMPONENT}"));
        let slices = informers.get_trimmed(|slice: &mut EndpointSlice| {
            slice
                .endpoints
                .iter_mut()
                .flatten()
                .for_each(|endpoint| endpoint.target_ref = None);
        });
        slices.add_index(SERVICE_LABEL, |slice| {
            let namespace = slice.namespace().unwrap_or_default();
            Vec::from_iter(
                slice
                    .labels()
                    .get(SERVICE_LABEL)
                    .map(|name| Key::new(&namespace, name).to_string()),
            )
        });
        Self {
            ingresses: informers.get_trimmed(trim_ingress),
            classes: informers.get(),
            services: informers.get_trimmed(|service: &mut Service| service.metadata.annotations = None),
            slices,
            settings: informer(Api::namespaced(client.clone(), "kube-system"), own_settings),
            owners: informer(
                Api::namespaced(client.clone(), COMPONENT),
                watcher::Config::default(),
            ),
            copies: informer(
                Api::namespaced(client.clone(), COMPONENT),
                watcher::Config::default(),
            ),
            informers,
            routes_updated: watch::Sender::new(()),
            endpoints_updated: watch::Sender::new(()),
        }
    }

    pub fn slices_of(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        self.slices.by_index(SERVICE_LABEL, &service.to_string())
    }

    pub fn settings(&self) -> Arc<ConfigMap> {
        self.settings.list().pop().unwrap_or_default()
    }

    /// Returns once `shared` has the current state, and keeps updating it in the background.
    pub async fn feed(self: Arc<Self>, shared: Arc<Shared>) {
        tokio::join!(
            self.informers.synced(),
            self.settings.synced(),
            self.owners.synced(),
            self.copies.synced()
        );
        let (routes, endpoints) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        notify_on(&self.ingresses, &routes);
        notify_on(&self.classes, &routes);
        notify_on(&self.settings, &routes);
        notify_on(&self.owners, &routes);
        notify_on(&self.services, &endpoints);
        notify_on(&self.slices, &endpoints);
        let target = shared.clone();
        self.copies.on(move |event| update_certificate(&target, event));
        let mut compiler = Compiler::default();
        self.update_routes(&mut compiler, &shared);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    () = routes.notified() => self.update_routes(&mut compiler, &shared),
                    () = endpoints.notified() => self.update_endpoints(&shared.table()),
                }
                self.endpoints_updated.send_replace(());
                tokio::time::sleep(UPDATE_INTERVAL_MIN).await;
            }
        });
    }

    fn update_routes(&self, compiler: &mut Compiler, shared: &Shared) {
        let table = compiler.compile(Objects {
            ingresses: self.ingresses.list(),
            classes: self.classes.list(),
            settings: self.settings(),
            record: self.owners.list(),
        });
        self.update_endpoints(&table);
        shared.set_table(table);
        self.routes_updated.send_replace(());
    }

    fn update_endpoints(&self, table: &Table) {
        for backend in table.backends.values() {
            backend.update(
                self.services.get_key(&backend.service).as_deref(),
                &self.slices_of(&backend.service),
            );
        }
    }
}

fn trim_ingress(ingress: &mut Ingress) {
    let metadata = &mut ingress.metadata;
    (metadata.labels, metadata.owner_references, metadata.finalizers) = (None, None, None);
    if let Some(annotations) = &mut metadata.annotations {
        annotations.retain(|key, _| is_controller_annotation(key));
    }
}

fn notify_on<K: Object>(informer: &Informer<K>, notify: &Arc<Notify>) {
    let notify = notify.clone();
    informer.on(move |_| notify.notify_one());
}

fn update_certificate(shared: &Shared, event: &Event<Secret>) {
    let Some(source) = certificate::source_of(event.object()) else {
        return;
    };
    if let Event::Deleted(_) = event {
        shared.certificates.write().remove(&source);
        return;
    }
    match certificate::load(event.object()) {
        Ok(key) => _ = shared.certificates.write().insert(source, Arc::new(key)),
        Err(error) => tracing::warn!("the copy of Secret {source} {error}"),
    }
}
