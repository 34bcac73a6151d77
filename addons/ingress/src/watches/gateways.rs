//! Watches the objects of the Gateway API once its CRDs exist, and keeps the Gateways' ports and routes current.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use keelson_client::informer::informer_trimmed;
use keelson_client::{Event, Informer};
use kube::core::PartialObjectMeta;
use kube::runtime::watcher;
use kube::{Api, Resource, ResourceExt};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use super::lanes::{Lanes, Work};
use super::{Watches, blocking};
use crate::cache::{Cache, Changes};
use crate::gateway::model::Model;
use crate::gateway::objects::{Cluster, GROUP, Kind, Object};
use crate::gateway::record;
use crate::gateway::tenant::{Tenant, TenantCompiler};
use crate::limits::UPDATE_INTERVAL_MIN;
use crate::program::COMPONENT;
use crate::routing::proxy_ports::ProxyPorts;
use crate::routing::quota::Held;
use crate::routing::settings::Settings;

/// Among the namespaces that an observer is given, this one stands for all, and for the cluster-scoped objects.
pub const EVERYTHING: &str = "";

const CHANNEL_ANNOTATION: &str = "gateway.networking.k8s.io/channel";

type Definitions = Informer<PartialObjectMeta<CustomResourceDefinition>>;

#[derive(Clone, Default)]
pub enum GatewayApi {
    #[default]
    Loading,
    NotInstalled,
    Served(Arc<Gateways>),
}

pub struct Gateways {
    pub watches: Arc<Watches>,
    pub model: RwLock<Model>,
    /// Is given the namespaces in which a status or record may be outdated.
    pub observer: Mutex<Weak<Changes>>,
    caches: BTreeMap<Kind, Arc<Cache<Object>>>,
    namespaces: Informer<Namespace>,
    definitions: Definitions,
    changes: Arc<Changes>,
    /// Each namespace with those whose routes have backends in it.
    referrers: Mutex<BTreeSet<(String, String)>>,
    /// The tenants that the model does not have yet.
    compiled: Mutex<BTreeMap<String, Arc<Tenant>>>,
    model_outdated: Notify,
}

/// Never returns.
pub async fn run(watches: Arc<Watches>) {
    let api = Api::<PartialObjectMeta<CustomResourceDefinition>>::all(watches.informers.client().clone());
    let definitions = informer_trimmed(api, watcher::Config::default(), |definition| {
        definition
            .annotations_mut()
            .retain(|key, _| key == CHANNEL_ANNOTATION)
    });
    definitions.synced().await;
    let is_defined = |kind: Kind| {
        let (name, (sender, receiver)) = (
            format!("{}.{GROUP}", Object::plural(&kind)),
            watch::channel(false),
        );
        definitions.on(move |event| {
            if event.object().metadata.name.as_ref() == Some(&name) {
                sender.send_replace(!matches!(event, Event::Deleted(_)));
            }
        });
        receiver
    };
    let mut is_installed = is_defined(Kind::Gateway);
    if !*is_installed.borrow() {
        watches.gateway_api.send_replace(GatewayApi::NotInstalled);
        _ = is_installed.wait_for(|exists| *exists).await;
    }
    let mut configuration = watches.configuration.subscribe();
    let gateways = Gateways::start(&watches, definitions.clone(), is_defined).await;

    let changes = gateways.changes.clone();
    definitions.on(move |event| {
        changes.add(
            event
                .object()
                .name_any()
                .ends_with(GROUP)
                .then(|| EVERYTHING.to_owned()),
        )
    });
    let work = gateways.clone();
    tokio::spawn(blocking(move || Lanes::new(work)).await.run());
    gateways.update_model().await;
    watches
        .gateway_api
        .send_replace(GatewayApi::Served(gateways.clone()));
    loop {
        tokio::select! {
            () = gateways.model_outdated.notified() => gateways.update_model().await,
            _ = configuration.changed() => {
                gateways.caches.values().for_each(|cache| cache.configure(&gateways.settings()));
                gateways.changes.add(gateways.namespaces());
            }
        }
        tokio::time::sleep(UPDATE_INTERVAL_MIN).await;
    }
}

/// The namespace that a ConfigMap of the add-on concerns, if it is a record of Gateways.
pub fn recorded_namespace(map: &ConfigMap) -> Option<&str> {
    match map.metadata.name.as_deref()? {
        record::PORTS => Some(EVERYTHING),
        name => name.strip_prefix(record::HOSTS_PREFIX),
    }
}

impl Gateways {
    /// Returns when every cache is complete.
    async fn start(
        watches: &Arc<Watches>,
        definitions: Definitions,
        is_defined: impl Fn(Kind) -> watch::Receiver<bool>,
    ) -> Arc<Self> {
        let (changes, settings) = (
            Arc::<Changes>::default(),
            watches.configuration.borrow().settings.clone(),
        );
        let cache = |kind| {
            Cache::start_custom(
                watches.informers.client(),
                kind,
                is_defined(kind),
                &settings,
                &changes,
            )
        };
        let caches = BTreeMap::from_iter(Kind::all().map(|kind| (kind, cache(kind))));
        let namespaces = watches.namespace_informer();
        watches.services.report_to(&changes);
        watches.slices.report_to(&changes);
        let (of_namespaces, of_records) = (changes.clone(), changes.clone());
        namespaces.on(move |event| of_namespaces.add([event.object().name_any()]));
        watches
            .owners
            .on(move |event| of_records.add(recorded_namespace(event.object()).map(str::to_owned)));
        namespaces.synced().await;
        for cache in caches.values() {
            cache.synced().await;
        }
        Arc::new(Self {
            watches: watches.clone(),
            model: RwLock::default(),
            observer: Mutex::default(),
            caches,
            namespaces,
            definitions,
            changes,
            referrers: Mutex::default(),
            compiled: Mutex::default(),
            model_outdated: Notify::new(),
        })
    }

    pub fn settings(&self) -> Arc<Settings> {
        self.watches.configuration.borrow().settings.clone()
    }

    /// Whether the CRD of HTTPRoutes has the experimental fields.
    pub fn is_experimental(&self) -> bool {
        let definition = self.definitions.get("", &format!("httproutes.{GROUP}"));
        definition.is_some_and(|one| {
            one.annotations()
                .get(CHANNEL_ANNOTATION)
                .is_some_and(|channel| channel == "experimental")
        })
    }

    pub fn is_defined(&self, kind: Kind) -> bool {
        self.caches[&kind].is_defined()
    }

    async fn update_model(self: &Arc<Self>) {
        let gateways = self.clone();
        let (mut affected, frontends) = blocking(move || {
            let (mut model, tenants) = (
                gateways.model.write(),
                std::mem::take(&mut *gateways.compiled.lock()),
            );
            let outcome = model.update(tenants, gateways.as_ref(), &gateways.settings());
            (
                outcome.affected,
                outcome.has_new_frontends.then(|| model.frontends()),
            )
        })
        .await;
        if let Some(frontends) = frontends {
            self.watches.state.frontends.send_replace(frontends);
            affected.insert(EVERYTHING.to_owned());
        }
        if let Some(observer) = self.observer.lock().upgrade() {
            observer.add(affected);
        }
    }
}

impl Work for Gateways {
    type State = TenantCompiler;

    fn namespaces(&self) -> BTreeSet<String> {
        let records = self.watches.owners.list();
        let recorded = records
            .iter()
            .filter_map(|map| recorded_namespace(map))
            .chain([EVERYTHING])
            .map(str::to_owned);
        self.caches
            .values()
            .flat_map(|cache| cache.namespaces())
            .chain(recorded)
            .collect()
    }

    /// The add-on's own namespace has the nodes' endpoints.
    fn has_objects(&self, namespace: &str) -> bool {
        [EVERYTHING, COMPONENT].contains(&namespace)
            || self.caches.values().any(|cache| cache.has_namespace(namespace))
            || self.record(&record::hosts_name(namespace)).is_some()
    }

    async fn changed(&self) -> BTreeSet<String> {
        let mut changed = self.changes.take().await;
        let referrers = self.referrers.lock();

        for target in changed.clone() {
            let own = referrers
                .range((target.clone(), String::new())..)
                .take_while(|(other, _)| *other == target);
            changed.extend(own.map(|(_, referrer)| referrer.clone()));
        }
        changed
    }

    fn compile(&self, compiler: &mut TenantCompiler, namespace: &str) -> bool {
        let (limit_factor, has_objects) = (
            self.settings().limit_factor(namespace),
            self.has_objects(namespace),
        );
        let (previous, tenant) = (
            compiler.tenant.clone(),
            compiler.compile(self, namespace, limit_factor),
        );
        // Recorded before the backends are read, so that no change to them is missed.
        let entry = |target: &String| (target.clone(), namespace.to_owned());
        self.referrers
            .lock()
            .extend(tenant.backend_namespaces.iter().map(entry));
        for target in previous.backend_namespaces.difference(&tenant.backend_namespaces) {
            self.referrers.lock().remove(&entry(target));
        }
        tenant.resolve(self, namespace, limit_factor);
        let is_kept = has_objects || !tenant.is_empty();
        self.compiled.lock().insert(namespace.to_owned(), tenant);
        self.model_outdated.notify_one();
        is_kept
    }
}

impl Cluster for Gateways {
    fn objects(&self, kind: Kind, namespace: &str) -> Held<Object> {
        self.caches[&kind].namespace(namespace)
    }

    fn services(&self, namespace: &str) -> Held<Service> {
        self.watches.services.namespace(namespace)
    }

    fn slices(&self, namespace: &str) -> Held<EndpointSlice> {
        self.watches.slices.namespace(namespace)
    }

    fn proxy_ports(&self) -> Arc<ProxyPorts> {
        self.watches.proxy_ports()
    }

    fn namespace(&self, name: &str) -> Option<Arc<Namespace>> {
        self.namespaces.get("", name)
    }

    fn record(&self, name: &str) -> Option<Arc<ConfigMap>> {
        self.watches.owners.get(COMPONENT, name)
    }
}
