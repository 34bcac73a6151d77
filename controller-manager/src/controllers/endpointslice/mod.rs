//! EndpointSlice controller: the pods behind each Service, in slices of at most 100 endpoints.
//!
//! Endpoints are grouped by the ports they resolve to. Existing slices keep their endpoints where they are; what is
//! new fills slices that change anyway, then those with room, then new slices. An address family without endpoints
//! keeps one empty slice. A slice that the Service does not own, or that is being deleted, is replaced.

pub(crate) mod backend;
mod topology;
pub(crate) mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, ObjectReference, Service};
use k8s_openapi::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Failure, Note, Now, Plan, Planner, Queue};
use keelson_rules::selector;

use self::backend::{NamedPorts, PortGroups};
use self::writes::Changes;
#[expect(deprecated, reason = "the earlier path")]
pub use crate::compat::{address, hostname, on_pods, selects, target_port};
use crate::context::Context;
use crate::controllers::node_lifecycle::BY_NODE;
use crate::limits::ENDPOINTS_PER_SLICE_MAX;
use crate::pod_cache::CachedPod;
use crate::trigger_time::{self, TriggerTimes};
use crate::{owner, pods, triggers};

const NAME: &str = "endpointslice-controller";
/// The label that names the controller that manages a slice.
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const MANAGER: &str = "endpointslice-controller.k8s.io";
/// Label that names a slice's service.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Label of slices and Endpoints of services without a cluster IP.
pub const HEADLESS: &str = "service.kubernetes.io/headless";
const ZONE: &str = "topology.kubernetes.io/zone";

/// Index of the Services with topology-aware routing, under the empty value.
const TOPOLOGY_AWARE: &str = "topology-aware";
/// Index of slices by their service.
const INDEX: &str = "service";

/// Starts the controller.
pub fn start(context: &Context) {
    let services = context.informer::<Service>();
    let pods = context.cached_pods();
    let slices = context.informer::<EndpointSlice>();
    let nodes = context.nodes();
    slices.add_index(INDEX, by_service);
    let queue = Queue::default();
    triggers::on_self(&services, &queue);
    backend::on_pods(&services, &pods, &queue);
    on_slices(&slices, &queue, MANAGER);
    on_zone_change(&nodes, &pods, &services, &queue);
    let all = services.clone();
    all.add_index(TOPOLOGY_AWARE, |service| {
        topology::is_enabled(service)
            .then(String::new)
            .into_iter()
            .collect()
    });
    triggers::on_change(&nodes, &queue, move |event| match event {
        Event::Modified { old, new } if topology::contribution(old) == topology::contribution(new) => {
            Vec::new()
        }
        _ => triggers::keys(&all.by_index(TOPOLOGY_AWARE, "")),
    });
    let workers = context.config.concurrent.service_endpoint_syncs;
    let controller = Slices {
        services,
        pods,
        slices,
        nodes,
        trigger_times: TriggerTimes::default(),
    };
    context.run_planner(controller, queue, NAME, workers);
}

/// Queues the Service that a slice of `manager` names, before and after a change.
pub(crate) fn on_slices(slices: &Informer<EndpointSlice>, queue: &Queue<Key>, manager: &'static str) {
    triggers::on_change(slices, queue, move |event| {
        let (before, after) = triggers::before_and_after(event);
        Vec::from_iter(
            before
                .into_iter()
                .chain(after)
                .filter_map(|slice| service_of(slice, manager)),
        )
    });
}

/// Queues the Services of a node's pods, because each endpoint names its zone.
fn on_zone_change(
    nodes: &Informer<Node>,
    pods: &Informer<CachedPod>,
    services: &Informer<Service>,
    queue: &Queue<Key>,
) {
    pods.add_index(BY_NODE, pods::by_node);
    let (pods, services) = (pods.clone(), services.clone());
    triggers::on_change(nodes, queue, move |event| {
        let (before, after) = triggers::before_and_after(event);
        if before.and_then(|node| zone_of(node)) == after.and_then(|node| zone_of(node)) {
            return Vec::new();
        }
        let on_node = pods
            .by_index(BY_NODE, &Key::of(event.object().as_ref()).name)
            .into_iter();
        on_node
            .flat_map(|pod| backend::affected_services(&services, &Event::Added(pod)))
            .collect()
    });
}

fn zone_of(node: &Node) -> Option<&String> {
    node.metadata.labels.as_ref()?.get(ZONE)
}

/// The Service that a slice names, if `manager` manages the slice.
pub(crate) fn service_of(slice: &EndpointSlice, manager: &str) -> Option<Key> {
    let labels = slice.metadata.labels.as_ref()?;
    let namespace = slice.metadata.namespace.as_deref().unwrap_or_default();
    let service = labels.get(SERVICE_NAME)?;
    (labels.get(MANAGED_BY)? == manager).then(|| Key::new(namespace, service))
}

fn by_service(slice: &EndpointSlice) -> Vec<String> {
    service_of(slice, MANAGER).iter().map(Key::to_string).collect()
}

struct Slices {
    services: Informer<Service>,
    pods: Informer<CachedPod>,
    slices: Informer<EndpointSlice>,
    nodes: Informer<Node>,
    trigger_times: TriggerTimes,
}

impl Planner for Slices {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plans(&self, key: &Key, _: Now, _: &[Failure]) -> Vec<Plan> {
        let Some(service) = self.services.get_key(key) else {
            self.trigger_times.forget(key);
            // The garbage collector deletes the slices.
            return Vec::new();
        };

        let pods = self.pods.list_namespace(&key.namespace);
        let seen = Observed {
            service: &service,
            pods: pods
                .into_iter()
                .filter(|pod| backend::selects(&service, pod))
                .collect(),
            slices: self.slices.by_index(INDEX, &key.to_string()),
            capacity: topology::is_enabled(&service).then(|| topology::capacity(&self.nodes.list())),
            zone: &|node| zone_of(self.nodes.get("", node)?.as_ref()).cloned(),
        };
        let trigger = has_selector(&service).then(|| self.trigger_times.next(&service, &seen.pods));
        let plans = reconcile(&seen).into_iter();
        plans
            .map(|plan| trigger_time::annotate(plan, trigger.flatten()))
            .collect()
    }
}

/// The input of a reconcile.
struct Observed<'a> {
    service: &'a Service,
    /// The pods it selects.
    pods: Vec<Arc<CachedPod>>,
    /// The slices that this controller manages for it.
    slices: Vec<Arc<EndpointSlice>>,
    /// Set if the Service uses topology-aware routing.
    capacity: Option<topology::Capacity>,
    /// The zone of a node.
    zone: &'a dyn Fn(&str) -> Option<String>,
}

/// Whether the Service's endpoints are derived from pods.
pub(crate) fn has_selector(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() != Some("ExternalName")
            && spec.selector.as_ref().is_some_and(|labels| !labels.is_empty())
    })
}

fn reconcile(seen: &Observed) -> Vec<Plan> {
    if !has_selector(seen.service) {
        return Vec::new();
    }
    let families = address_types(seen.service);
    let (usable, obsolete): (Vec<_>, _) = seen.slices.iter().cloned().partition(|slice| {
        families.contains(&slice.address_type.as_str()) && writes::is_usable(slice, &seen.service.metadata)
    });
    let (mut changes, mut report) = (Changes::default(), Plan::nothing());
    changes.obsolete = obsolete;
    for family in families {
        let existing = usable.iter().filter(|slice| slice.address_type == family);
        let wanted = wanted_endpoints(seen, family, &mut report);
        fit_family(seen, family, wanted, existing.cloned().collect(), &mut changes);
    }
    let key = Key::of(seen.service);
    let message = format!("Error updating Endpoint Slices for Service {key}: {{error}}");
    let note = Note::warning(seen.service, "FailedToUpdateEndpointSlices", message);
    let mut plans = changes.into_plans(Some(&seen.service.metadata));
    for action in plans.iter_mut().flat_map(|plan| &mut plan.actions) {
        action.on_failure = Some(note.clone());
    }
    plans.extend((!report.report.notes.is_empty()).then_some(report));
    plans
}

fn address_types(service: &Service) -> Vec<&'static str> {
    let families = service.spec.as_ref().and_then(|spec| spec.ip_families.as_ref());
    let types: BTreeSet<&'static str> = families
        .into_iter()
        .flatten()
        .map(|family| if family == "IPv6" { "IPv6" } else { "IPv4" })
        .collect();
    if types.is_empty() {
        vec!["IPv4"]
    } else {
        types.into_iter().collect()
    }
}

/// Endpoints by the ports they resolve to. Ports as JSON order and compare as a whole.
type ByPorts = BTreeMap<String, (Vec<EndpointPort>, Vec<Endpoint>)>;

fn fit_family(
    seen: &Observed,
    family: &str,
    mut wanted: ByPorts,
    existing: Vec<Arc<EndpointSlice>>,
    changes: &mut Changes,
) {
    if let Some(capacity) = &seen.capacity {
        topology::assign(wanted.values_mut().flat_map(|(_, endpoints)| endpoints), capacity);
    }
    if wanted.is_empty() {
        wanted.insert(ports_key(&[]), (Vec::new(), Vec::new()));
    }
    let mut by_ports: BTreeMap<String, Vec<Arc<EndpointSlice>>> = BTreeMap::new();
    for slice in existing {
        let key = ports_key(slice.ports.as_deref().unwrap_or_default());
        by_ports.entry(key).or_default().push(slice);
    }
    let labels = labels_of(seen.service);
    for (key, (ports, endpoints)) in wanted {
        let slices = by_ports.remove(&key).unwrap_or_default();
        fit_ports(
            seen.service,
            labels.as_ref(),
            family,
            &ports,
            endpoints,
            slices,
            changes,
        );
    }
    changes.obsolete.extend(by_ports.into_values().flatten());
}

/// Fits endpoints of one set of ports into slices: kept in place, then filled up, then new.
fn fit_ports(
    service: &Service,
    labels: Option<&selector::Labels>,
    family: &str,
    ports: &[EndpointPort],
    endpoints: Vec<Endpoint>,
    slices: Vec<Arc<EndpointSlice>>,
    changes: &mut Changes,
) {
    let mut missing: BTreeMap<String, Endpoint> = endpoints
        .into_iter()
        .map(|endpoint| (identity(&endpoint), endpoint))
        .collect();
    // A service without endpoints keeps its first slice, empty.
    let keep_one = missing.is_empty();
    let mut kept: Vec<(Arc<EndpointSlice>, Vec<Endpoint>, bool)> = Vec::new();
    for slice in slices {
        let before = slice.endpoints.clone().unwrap_or_default();
        let after: Vec<Endpoint> = before
            .iter()
            .filter_map(|e| missing.remove(&identity(e)))
            .collect();
        let changed = after != before || labels != slice.metadata.labels.as_ref();
        kept.push((slice, after, changed));
    }
    let mut missing: Vec<Endpoint> = missing.into_values().collect();
    // Slices that change anyway take new endpoints first.
    kept.sort_by_key(|(_, endpoints, changed)| (!*changed, std::cmp::Reverse(endpoints.len())));
    for (_, endpoints, changed) in &mut kept {
        let room = ENDPOINTS_PER_SLICE_MAX
            .saturating_sub(endpoints.len())
            .min(missing.len());
        if room > 0 && (*changed || missing.len() <= room) {
            endpoints.extend(missing.drain(..room));
            *changed = true;
        }
    }
    let mut empty_left = keep_one;
    for (slice, endpoints, changed) in kept {
        if endpoints.is_empty() && !std::mem::take(&mut empty_left) {
            changes.obsolete.push(slice);
            continue;
        }
        if changed {
            changes.update(endpoints, || {
                let mut updated = slice.as_ref().clone();
                updated.metadata.labels = labels.cloned();
                updated
            });
        }
        changes.kept.push(slice);
    }
    let placeholder = empty_left.then_some(&[][..]);
    for chunk in missing.chunks(ENDPOINTS_PER_SLICE_MAX).chain(placeholder) {
        changes.create(chunk.to_vec(), || empty_slice(service, family, ports));
    }
}

fn empty_slice(service: &Service, family: &str, ports: &[EndpointPort]) -> EndpointSlice {
    EndpointSlice {
        metadata: ObjectMeta {
            labels: labels_of(service),
            generate_name: Some(format!(
                "{}-",
                service.metadata.name.as_deref().unwrap_or_default()
            )),
            namespace: service.metadata.namespace.clone(),
            owner_references: Some(vec![owner::reference(service)]),
            ..ObjectMeta::default()
        },
        address_type: family.to_owned(),
        endpoints: None,
        ports: Some(ports.to_vec()),
    }
}

/// The service's labels and our own.
fn labels_of(service: &Service) -> Option<selector::Labels> {
    let reserved = [SERVICE_NAME, MANAGED_BY, HEADLESS];
    let mut labels: selector::Labels = service
        .metadata
        .labels
        .iter()
        .flatten()
        .filter(|(key, _)| !reserved.contains(&key.as_str()))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    if is_headless(service) {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    let name = service.metadata.name.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.to_owned(), name);
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    Some(labels)
}

/// Whether a service has no cluster IP.
pub fn is_headless(service: &Service) -> bool {
    let ip = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref());
    matches!(ip, None | Some("None" | ""))
}

fn ports_key(ports: &[EndpointPort]) -> String {
    let mut parts: Vec<String> = ports
        .iter()
        .map(|port| {
            format!(
                "{}/{}/{:?}/{}",
                port.name.as_deref().unwrap_or_default(),
                port.protocol.as_deref().unwrap_or("TCP"),
                port.port,
                port.app_protocol.as_deref().unwrap_or_default()
            )
        })
        .collect();
    parts.sort();
    parts.join(",")
}

/// An endpoint is identified by its pod and address.
fn identity(endpoint: &Endpoint) -> String {
    let uid = endpoint.target_ref.as_ref().and_then(|r| r.uid.as_deref());
    format!("{}/{}", uid.unwrap_or_default(), endpoint.addresses.join(","))
}

fn wanted_endpoints(seen: &Observed, family: &str, report: &mut Plan) -> ByPorts {
    let unfinished = seen.pods.iter().filter(|pod| !pods::is_finished(pod));
    let backends: Vec<_> = unfinished
        .filter_map(|pod| Some((pod.as_ref(), backend::address(pod, family)?)))
        .collect();
    let PortGroups { groups, warning } = PortGroups::of(seen.service, backends.iter().map(|(pod, _)| *pod));
    report.report.notes.extend(warning);
    let mut wanted = ByPorts::new();
    for (named, positions) in groups {
        let ports = ports_of(seen.service, &named);
        let members = positions.into_iter().map(|position| &backends[position]);
        let entry = wanted.entry(ports_key(&ports)).or_insert((ports, Vec::new()));
        entry
            .1
            .extend(members.map(|(pod, address)| endpoint(seen, pod, address.clone())));
    }
    wanted
}

fn ports_of(service: &Service, named: &NamedPorts) -> Vec<EndpointPort> {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_ref());
    ports
        .into_iter()
        .flatten()
        .filter_map(|port| {
            Some(EndpointPort {
                name: Some(port.name.clone().unwrap_or_default()),
                port: Some(named.resolve(port)?),
                protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())),
                app_protocol: port.app_protocol.clone(),
            })
        })
        .collect()
}

fn endpoint(seen: &Observed, pod: &CachedPod, address: String) -> Endpoint {
    let spec = seen.service.spec.as_ref();
    let serving = pods::is_ready(pod);
    let terminating = pod.identity.deletion_timestamp.is_some();
    let publish_unready = spec.and_then(|s| s.publish_not_ready_addresses) == Some(true);
    let ready = publish_unready || (serving && !terminating);
    let node = Some(pods::node_name(pod)).filter(|node| !node.is_empty());
    let zone = node.and_then(seen.zone);
    Endpoint {
        addresses: vec![address],
        conditions: Some(EndpointConditions {
            ready: Some(ready),
            serving: Some(serving),
            terminating: Some(terminating),
        }),
        hints: hints(
            spec.and_then(|s| s.traffic_distribution.as_deref()),
            ready,
            zone.as_deref(),
            node,
        ),
        hostname: backend::hostname(seen.service, pod),
        node_name: node.map(str::to_owned),
        target_ref: Some(ObjectReference {
            kind: Some("Pod".to_owned()),
            namespace: pod.identity.namespace.clone(),
            name: pod.identity.name.clone(),
            uid: pod.identity.uid.clone(),
            ..ObjectReference::default()
        }),
        zone,
        deprecated_topology: None,
    }
}

/// Where traffic to an endpoint should come from (KEP-3015).
fn hints(
    distribution: Option<&str>,
    ready: bool,
    zone: Option<&str>,
    node: Option<&str>,
) -> Option<EndpointHints> {
    let by_zone = matches!(
        distribution,
        Some("PreferClose" | "PreferSameZone" | "PreferSameNode")
    );
    if !ready || !by_zone {
        return None;
    }
    let name = str::to_owned;
    let hints = EndpointHints {
        for_zones: zone.map(|zone| vec![ForZone { name: name(zone) }]),
        for_nodes: node
            .filter(|_| distribution == Some("PreferSameNode"))
            .map(|node| vec![ForNode { name: name(node) }]),
    };
    (hints != EndpointHints::default()).then_some(hints)
}

#[cfg(test)]
mod tests;
