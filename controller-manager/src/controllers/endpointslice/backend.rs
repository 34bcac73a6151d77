//! Pods as backends of a Service, for both EndpointSlices and Endpoints.

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_client::{Event, Informer, Key};
use keelson_controller::Queue;
use keelson_rules::selector;

use crate::pod_cache::CachedPod;
use crate::{pods, triggers};

/// Queues the Services that select a pod before or after a change that affects its endpoint.
pub fn on_pods(services: &Informer<Service>, pods: &Informer<CachedPod>, queue: &Queue<Key>) {
    let services = services.clone();
    triggers::on_change(pods, queue, move |event| affected_services(&services, event));
}

/// See [`on_pods`].
pub fn affected_services(services: &Informer<Service>, event: &Event<CachedPod>) -> Vec<Key> {
    let (before, after) = match event {
        Event::Modified { old, new } if has_same_endpoint(old, new) => return Vec::new(),
        Event::Modified { old, new } => (Some(old), new),
        Event::Added(new) | Event::Deleted(new) => (None, new),
    };
    let mut affected = services.list_namespace(after.identity.namespace.as_deref().unwrap_or_default());
    affected.retain(|service| selects(service, after) || before.is_some_and(|pod| selects(service, pod)));
    triggers::keys(&affected)
}

fn has_same_endpoint(old: &CachedPod, new: &CachedPod) -> bool {
    old.labels() == new.labels()
        && old.identity.deletion_timestamp.is_some() == new.identity.deletion_timestamp.is_some()
        && pods::is_ready(old) == pods::is_ready(new)
        && pods::phase(old) == pods::phase(new)
        && old.node_name == new.node_name
        && old.ips == new.ips
        && old.hostname == new.hostname
        && old.spec.subdomain == new.spec.subdomain
}

/// Whether a service with a selector selects a pod.
pub fn selects(service: &Service, pod: &CachedPod) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|s| !s.is_empty() && selector::matches_map(s, pod.labels()))
}

/// The pod's address of a family. A node reports it, and one that no endpoint may have would get the whole slice refused.
pub fn address(pod: &CachedPod, family: &str) -> Option<String> {
    let v6 = family == "IPv6";
    pod.ips
        .iter()
        .filter_map(|ip| keelson_machinery::names::parse_ip_sloppy(&ip.ip))
        .find(|ip| ip.is_ipv6() == v6 && keelson_hostnet::ranges::is_remote_host(*ip))
        .map(|ip| ip.to_string())
}

/// Resolves a Service port's target in a pod; `None` if the pod has no port of that name.
pub fn target_port(port: &ServicePort, pod: &CachedPod) -> Option<i32> {
    let name = match &port.target_port {
        None | Some(IntOrString::Int(0)) => return Some(port.port),
        Some(IntOrString::Int(number)) => return Some(*number),
        Some(IntOrString::String(name)) => name,
    };
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    let mut declared = pod.spec.ports.iter();
    declared
        .find(|port| port.name == *name && port.protocol == protocol)
        .map(|port| port.number)
}

/// The pod's hostname, if its subdomain is the Service.
pub fn hostname(service: &Service, pod: &CachedPod) -> Option<String> {
    let same =
        pod.spec.subdomain == service.metadata.name && pod.identity.namespace == service.metadata.namespace;
    pod.hostname
        .clone()
        .filter(|hostname| same && !hostname.is_empty())
}
