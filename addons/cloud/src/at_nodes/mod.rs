//! Plans how a Service without a pool is served on its own ports at the nodes' addresses.
//!
//! `ports` settles the claims of the whole cluster, and `addresses` fills the status. kube-proxy serves the result, and
//! has the last word on each node, because only it knows the ports of its host.

mod addresses;
mod ports;
mod reports;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::{Informer, Informers, Key, WatchFailures};
use keelson_rules::node_balancer::{Grant, Port, REFUSAL_REASON};
use kube::runtime::watcher;
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::objects::{SERVICE_LABEL, watch_slices};
use ports::{Offer, Refusal, ports_of};
use reports::Reports;

/// The namespace and name of the ingress's Service. Its proxy listens on the nodes itself.
const INGRESS: &str = "keelson-ingress";
/// The index of Services by their granted ports. Each of them is also listed under the index's name.
const HOLDERS: &str = "node-address-ports";
/// A Service whose addresses another implementation has removed is left alone for this long.
const CONTESTED_PAUSE: Duration = Duration::from_secs(60);
/// Nodes protect their ports by themselves, so their reports are not awaited for longer than this.
const EVENTS_WAIT: Duration = Duration::from_secs(5);
/// Changes within this time share one update of all Services.
const UPDATE_INTERVAL_MIN: Duration = Duration::from_millis(500);

pub(crate) struct AtNodes {
    allowed: Vec<RangeInclusive<u16>>,
    services: Informer<Service>,
    nodes: Informer<Node>,
    slices: Informer<EndpointSlice>,
    events: Api<Event>,
    reports: Mutex<Reports>,
    reports_listed: Notify,
    contested: Mutex<BTreeMap<Key, Instant>>,
}

pub(crate) fn is_ingress(service: &Service) -> bool {
    [&service.metadata.namespace, &service.metadata.name].map(Option::as_deref) == [Some(INGRESS); 2]
}

fn is_relevant(change: &keelson_client::Event<Node>) -> bool {
    !matches!(change, keelson_client::Event::Modified { old, new } if !addresses::differ(old, new))
}

impl AtNodes {
    /// Waits for the cache of EndpointSlices.
    pub(crate) async fn start(informers: &Informers, allowed: Vec<RangeInclusive<u16>>) -> Self {
        let slices = watch_slices(informers);
        slices.synced().await;
        let services = informers.get::<Service>();
        services.add_index(HOLDERS, |service| {
            let Some(grant) = Grant::of(service) else {
                return Vec::new();
            };
            let ports = grant.ports.iter().map(Port::to_string);
            ports.chain([HOLDERS.to_owned()]).collect()
        });
        Self {
            allowed,
            services,
            nodes: informers.get(),
            slices,
            events: Api::all(informers.client().clone()),
            reports: Mutex::default(),
            reports_listed: Notify::new(),
            contested: Mutex::default(),
        }
    }

    /// Calls `changed` for each Service with a grant whose plan may have changed. Never returns.
    pub(crate) async fn follow(&self, changed: impl Fn(Key)) {
        tokio::join!(self.follow_reports(&changed), self.follow_caches(&changed));
    }

    /// Waits until `follow` has read the nodes' earlier reports.
    pub(crate) async fn await_reports(&self) {
        _ = tokio::time::timeout(EVENTS_WAIT, self.reports_listed.notified()).await;
    }

    async fn follow_reports(&self, changed: &impl Fn(Key)) {
        let config = watcher::Config::default().fields(&format!("reason={REFUSAL_REASON}"));
        let mut events = keelson_client::watch(self.events.clone(), config);
        let mut failures = WatchFailures::new("Event");
        while let Some(next) = events.next().await {
            match next {
                Ok(watcher::Event::Init) => continue,
                Ok(watcher::Event::InitDone) => self.reports_listed.notify_one(),
                Ok(watcher::Event::InitApply(event) | watcher::Event::Apply(event)) => {
                    if let Some(key) = self.record(&event) {
                        changed(key);
                    }
                }
                Ok(watcher::Event::Delete(_)) => {}
                Err(error) => {
                    failures.failed(&error).await;
                    continue;
                }
            }
            failures.succeeded();
        }
    }

    fn record(&self, event: &Event) -> Option<Key> {
        let is_node = |name: &str| self.nodes.get("", name).is_some();
        self.reports
            .lock()
            .record(event, |key| self.services.get_key(key), is_node)
    }

    async fn follow_caches(&self, changed: &impl Fn(Key)) {
        let (mut nodes, mut slices) = (self.nodes.subscribe(), self.slices.subscribe());
        let (mut is_due, mut earliest) = (false, tokio::time::Instant::now());
        loop {
            tokio::select! {
                change = nodes.recv() => is_due |= is_relevant(&change),
                change = slices.recv() => match self.service_of(change.object()) {
                    Some(service) if is_ingress(&service) => is_due = true,
                    Some(service) if Grant::recorded(&service).is_some() => changed(Key::of(&*service)),
                    _ => {}
                },
                () = tokio::time::sleep_until(earliest), if is_due => {
                    for service in self.holders(None) {
                        changed(Key::of(&*service));
                    }
                    (is_due, earliest) = (false, tokio::time::Instant::now() + UPDATE_INTERVAL_MIN);
                }
            }
        }
    }

    fn service_of(&self, slice: &EndpointSlice) -> Option<Arc<Service>> {
        self.services
            .get(&slice.namespace()?, slice.labels().get(SERVICE_LABEL)?)
    }

    /// The Services that have `port`, or any port.
    fn holders(&self, port: Option<Port>) -> Vec<Arc<Service>> {
        let value = port.map_or_else(|| HOLDERS.to_owned(), |port| port.to_string());
        self.services.by_index(HOLDERS, &value)
    }

    /// Notes that another implementation has changed the Service's addresses.
    pub(crate) fn back_off(&self, service: &Key) {
        self.contested.lock().insert(service.clone(), Instant::now());
    }

    pub(crate) fn plan(&self, service: &Service) -> Result<Grant, Refusal> {
        let key = Key::of(service);
        self.contested
            .lock()
            .retain(|_, since| since.elapsed() < CONTESTED_PAUSE);
        if self.contested.lock().contains_key(&key) {
            return Err(Refusal::Contested);
        }
        let offer = Offer {
            allowed: &self.allowed,
            of_ingress: self.ingress_ports(),
        };
        let ports = offer.plan(service, |port| self.holders(port))?;
        let mut reports = self.reports.lock();
        let refusing = reports.refusing_nodes(service, &ports, Timestamp::now());
        let addresses = addresses::plan(service, &self.nodes.list(), &self.slices_of(&key), &refusing);
        Ok(Grant { ports, addresses })
    }

    fn slices_of(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        self.slices.by_index(SERVICE_LABEL, &service.to_string())
    }

    /// The ports of the ingress's Service that a proxy has opened. They are then kept free on new nodes too.
    fn ingress_ports(&self) -> BTreeSet<Port> {
        let Some(service) = self.services.get(INGRESS, INGRESS) else {
            return BTreeSet::new();
        };
        let slices = self.slices_of(&Key::new(INGRESS, INGRESS));
        let listed = slices.iter().flat_map(|slice| slice.ports.iter().flatten());
        let open = BTreeSet::from_iter(listed.filter_map(|port| port.port));
        ports_of(&service)
            .flatten()
            .filter(|port| open.contains(&i32::from(port.number)))
            .collect()
    }
}
