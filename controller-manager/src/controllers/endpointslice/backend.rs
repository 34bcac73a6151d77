//! Pods as backends of a Service, for both EndpointSlices and Endpoints.

use std::collections::{BTreeMap, HashSet};

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Note, Queue};
use keelson_rules::selector;

use crate::pod_cache::CachedPod;
use crate::{pods, triggers};

/// The most ports, summed over the different ways in which the pods of one Service resolve its ports.
const RESOLVED_PORTS_MAX: usize = 100_000;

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

/// The numbers of a pod's named ports, by name and protocol.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedPorts<'a>(BTreeMap<(&'a str, &'a str), i32>);

impl<'a> NamedPorts<'a> {
    pub fn of(pod: &'a CachedPod) -> Self {
        // Of several ports with one name, the first counts.
        let ports = pod.spec.ports.iter().rev();
        Self(
            ports
                .map(|port| ((&*port.name, &*port.protocol), port.number))
                .collect(),
        )
    }

    /// Resolves a Service port's target; `None` if there is no port of that name.
    pub fn resolve(&self, port: &ServicePort) -> Option<i32> {
        match &port.target_port {
            None | Some(IntOrString::Int(0)) => Some(port.port),
            Some(IntOrString::Int(number)) => Some(*number),
            Some(IntOrString::String(_)) => self.0.get(&named_target(port)?).copied(),
        }
    }
}

fn named_target(port: &ServicePort) -> Option<(&str, &str)> {
    match port.target_port.as_ref()? {
        IntOrString::String(name) => Some((name, port.protocol.as_deref().unwrap_or("TCP"))),
        IntOrString::Int(_) => None,
    }
}

/// Pods that resolve a Service's ports in the same way, so that this is done once for them all.
pub struct PortGroups<'a> {
    /// The positions of the pods in each group.
    pub groups: BTreeMap<NamedPorts<'a>, Vec<usize>>,
    /// Set if pods are left out, because they would exceed `RESOLVED_PORTS_MAX`.
    pub warning: Option<Note>,
}

impl<'a> PortGroups<'a> {
    pub fn of(service: &Service, pods: impl Iterator<Item = &'a CachedPod>) -> Self {
        let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
        let groups_max = (RESOLVED_PORTS_MAX / ports.clone().count().max(1)).max(1);
        let targets: HashSet<_> = ports.filter_map(named_target).collect();
        let (mut groups, mut left_out) = (BTreeMap::<_, Vec<_>>::new(), 0);
        for (position, pod) in pods.enumerate() {
            let mut named = NamedPorts::of(pod);
            named.0.retain(|target, _| targets.contains(target));
            if groups.len() < groups_max || groups.contains_key(&named) {
                groups.entry(named).or_default().push(position);
            } else {
                left_out += 1;
            }
        }
        let warning = (left_out > 0).then(|| {
            let message = format!(
                "{left_out} pods get no endpoints: the Service's ports, counted once for each different set of \
                 target port numbers, exceed the limit of {RESOLVED_PORTS_MAX}"
            );
            Note::warning(service, "TooManyPorts", message)
        });
        Self { groups, warning }
    }
}

/// The pod's hostname, if its subdomain is the Service.
pub fn hostname(service: &Service, pod: &CachedPod) -> Option<String> {
    let same =
        pod.spec.subdomain == service.metadata.name && pod.identity.namespace == service.metadata.namespace;
    pod.hostname
        .clone()
        .filter(|hostname| same && !hostname.is_empty())
}
