//! Metrics with the names operators alert on.

mod admission;
mod aggregated;
mod authentication;
mod authorization;
mod caches;
mod certificates;
mod controllers;
mod conversions;
mod hooks;
mod pod_security;
mod reloads;
mod repairs;
mod requests;
mod store;
mod versions;
mod watches;

use jiff::Timestamp;
use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use keelson_machinery::gvk::Name;
use keelson_schema::resources::ResourceInfo;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use crate::build_info;
use crate::cache::ResourceCache;

pub use crate::request::Running;
pub use crate::request::audit::metrics::Audits;
pub use admission::{Admission, Step};
pub use aggregated::Aggregated;
pub use authentication::Authentication;
pub(crate) use authorization::AuthorizationWebhooks;
pub use caches::Caches;
pub(crate) use certificates::Issuance;
pub use conversions::{Conversion, Conversions};
pub use hooks::{Asked, Hooks};
pub use repairs::{Repaired, Repairs};
pub(crate) use requests::UnknownResource;
pub use requests::{Abort, Requests};
pub use store::StoreCalls;
pub use watches::{WatchEvents, Watches};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResourceLabels {
    resource: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct GroupResourceLabels {
    group: Name,
    resource: Name,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct InFlightLabels {
    request_kind: &'static str,
}

/// Whether a group has a resource.
type HasResource<'a> = &'a dyn Fn(&str, &str) -> bool;

/// What is left of a client certificate's life: from half an hour to a year.
const EXPIRATIONS: [f64; 14] = [
    0.0,
    1_800.0,
    3_600.0,
    7_200.0,
    21_600.0,
    43_200.0,
    86_400.0,
    172_800.0,
    345_600.0,
    604_800.0,
    2_592_000.0,
    7_776_000.0,
    15_552_000.0,
    31_104_000.0,
];

/// The server's metrics.
pub struct Metrics {
    registry: Registry,
    pub requests: Requests,
    pub store: StoreCalls,
    pub watches: Watches,
    pub authentication: Authentication,
    pub audits: Audits,
    pub admission: Admission,
    pub hooks: Hooks,
    pub conversions: Conversions,
    pub repairs: Repairs,
    pub aggregated: Aggregated,
    pub(crate) controllers: controllers::Controllers,
    pub(crate) versions: versions::Versions,
    pub(crate) authentication_reloads: reloads::Reloads,
    pub(crate) authorization_reloads: reloads::Reloads,
    pub(crate) authorization_webhooks: AuthorizationWebhooks,
    pub(crate) certificates: certificates::Certificates,
    caches: Caches,
    certificate_expirations: Histogram,
    in_flight: Family<InFlightLabels, Gauge>,
    objects: Family<ResourceLabels, Gauge>,
    resource_objects: Family<GroupResourceLabels, Gauge>,
}

impl Default for Metrics {
    fn default() -> Self {
        let registry = Registry::default();
        let metrics = Self {
            requests: Requests::new(&registry),
            store: StoreCalls::new(&registry),
            watches: Watches::new(&registry),
            authentication: Authentication::new(&registry),
            audits: Audits::new(&registry),
            admission: Admission::new(&registry),
            hooks: Hooks::new(&registry),
            conversions: Conversions::new(&registry),
            repairs: Repairs::new(&registry),
            aggregated: Aggregated::new(&registry),
            controllers: controllers::Controllers::new(&registry),
            versions: versions::Versions::new(&registry),
            authentication_reloads: reloads::Reloads::new(&registry, "authentication"),
            authorization_reloads: reloads::Reloads::new(&registry, "authorization"),
            authorization_webhooks: AuthorizationWebhooks::new(&registry),
            certificates: certificates::Certificates::new(&registry),
            caches: Caches::new(&registry),
            certificate_expirations: histogram(EXPIRATIONS),
            in_flight: Family::default(),
            objects: Family::default(),
            resource_objects: Family::default(),
            registry,
        };
        let registry = &metrics.registry;
        crate::outbound::metrics::register(registry);
        registry.register(
            "apiserver_client_certificate_expiration_seconds",
            "Distribution of the remaining lifetime on the certificate used to authenticate a request",
            metrics.certificate_expirations.clone(),
        );
        registry.register(
            "apiserver_current_inflight_requests",
            "Maximal number of currently used inflight request limit of this apiserver per request kind in last second",
            metrics.in_flight.clone(),
        );
        registry.register(
            "kubernetes_build_info",
            "A metric with a constant '1' value labeled by major, minor, git version, git commit, git tree \
             state, build date, compiler and platform",
            build_gauge(),
        );
        registry.register(
            "apiserver_storage_objects",
            "[DEPRECATED, consider using apiserver_resource_objects instead] Number of stored objects at \
             the time of last check split by kind",
            metrics.objects.clone(),
        );
        registry.register(
            "apiserver_resource_objects",
            "Number of stored objects at the time of last check split by kind",
            metrics.resource_objects.clone(),
        );
        metrics
    }
}

/// A gauge, because parsers of the Prometheus text format reject the type `info`.
fn build_gauge() -> Family<[(&'static str, &'static str); 9], Gauge> {
    let family = Family::<_, Gauge>::default();
    family.get_or_create(&build_info::labels()).set(1);
    family
}

impl Metrics {
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// A request came with a client certificate that ends at this time (Unix seconds).
    pub fn certificate_shown(&self, ends_s: i64, now: Timestamp) {
        self.certificate_expirations
            .observe((ends_s - now.as_second()) as f64);
    }

    /// Sets the gauges of read-only and mutating requests in flight.
    pub fn set_in_flight(&self, (reads, writes): (usize, usize)) {
        for (request_kind, used) in [("readOnly", reads), ("mutating", writes)] {
            let used = i64::try_from(used).unwrap_or(i64::MAX);
            self.in_flight
                .get_or_create(&InFlightLabels { request_kind })
                .set(used);
        }
    }

    /// Removes the series of resources that no longer exist.
    pub(crate) fn retain_resources(&self, exists: HasResource<'_>) {
        let is_named = |name: &str| {
            let (resource, group) = name.split_once('.').unwrap_or((name, ""));
            exists(group, resource)
        };
        self.objects.retain(|of| is_named(&of.resource));
        self.resource_objects.retain(|of| exists(&of.group, &of.resource));
        self.caches.retain(exists);
        self.conversions.retain(is_named);
        self.requests.retain(exists);
        self.store.retain(exists);
        self.watches.retain(exists);
    }

    /// Sets the gauges of one resource from its cache.
    pub fn observe_cache(&self, info: &ResourceInfo, cache: &ResourceCache) {
        let count = i64::try_from(cache.len()).unwrap_or(i64::MAX);
        let resource = info.group_resource().to_string();
        self.objects
            .get_or_create(&ResourceLabels { resource })
            .set(count);
        let labels = GroupResourceLabels {
            group: info.group.clone(),
            resource: info.resource.clone(),
        };
        self.resource_objects.get_or_create(&labels).set(count);
        self.caches.add(&labels, &cache.take_figures());
    }
}
