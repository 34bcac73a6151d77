//! Items that lower layers re-export under their earlier public paths.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Service, ServicePort};
use keelson_client::{Event, Informer, Key};
use keelson_controller::Queue;

use crate::controllers::endpointslice::backend;
use crate::controllers::replicaset::{self, Observed, SetPlan};
pub use crate::flags::Flags;
use crate::pod_cache::CachedPod;
use crate::{pods, triggers};

fn cached(pod: &Pod) -> Arc<CachedPod> {
    Arc::new(pod.clone().into())
}

/// Queues the Services that select a pod before or after a change that affects its endpoint.
#[deprecated(since = "0.4.0")]
pub fn on_pods(services: &Informer<Service>, pods: &Informer<Pod>, queue: &Queue<Key>) {
    let services = services.clone();
    triggers::on_change(pods, queue, move |event| {
        let event = match event {
            Event::Added(new) => Event::Added(cached(new)),
            Event::Modified { old, new } => Event::Modified {
                old: cached(old),
                new: cached(new),
            },
            Event::Deleted(old) => Event::Deleted(cached(old)),
        };
        backend::affected_services(&services, &event)
    });
}

/// Whether a service with a selector selects a pod.
#[deprecated(since = "0.4.0")]
pub fn selects(service: &Service, pod: &Pod) -> bool {
    backend::selects(service, &cached(pod))
}

/// The pod's address of a family, if an endpoint may have it.
#[deprecated(since = "0.4.0")]
pub fn address(pod: &Pod, family: &str) -> Option<String> {
    backend::address(&cached(pod), family)
}

/// Resolves a Service port's target in a pod; `None` if the pod has no port of that name.
#[deprecated(since = "0.4.0")]
pub fn target_port(port: &ServicePort, pod: &Pod) -> Option<i32> {
    backend::NamedPorts::of(&cached(pod)).resolve(port)
}

/// The pod's hostname, if its subdomain is the Service.
#[deprecated(since = "0.4.0")]
pub fn hostname(service: &Service, pod: &Pod) -> Option<String> {
    backend::hostname(service, &cached(pod))
}

/// Index function for `BY_NODE`.
#[deprecated(since = "0.4.0")]
pub fn by_node(pod: &Pod) -> Vec<String> {
    pods::by_node(&cached(pod))
}

/// Decides on a ReplicaSet's pods and status.
#[deprecated(since = "0.4.0")]
pub fn reconcile(seen: &Observed, now: Timestamp) -> SetPlan {
    let all = |pods: &[Arc<Pod>]| pods.iter().map(|pod| cached(pod)).collect::<Vec<_>>();
    let seen = Observed {
        set: seen.set,
        owner: seen.owner.clone(),
        about: seen.about.clone(),
        pods: &all(seen.pods),
        related: &all(seen.related),
        last_failure: seen.last_failure,
    };
    replicaset::plan_set(&seen, now)
}
