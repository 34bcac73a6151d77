//! Endpoints controller: the older, single-object form of a Service's endpoints.
//!
//! More than 1000 addresses are cut off, not-ready ones first, and the object is annotated as over capacity.

mod published;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    EndpointAddress, EndpointPort, EndpointSubset, Endpoints, ObjectReference, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Action, Controller, Failure, Note, Plan, Queue};
use kube::Api;
use parking_lot::Mutex;

use crate::context::Context;
use crate::controllers::endpointslice::backend::{NamedPorts, PortGroups};
use crate::controllers::endpointslice::{self, HEADLESS, backend};
use crate::limits::ENDPOINTS_ADDRESSES_MAX;
use crate::pod_cache::CachedPod;
use crate::trigger_time::{self, TriggerTimes};
use crate::{pods, requests, triggers};

const NAME: &str = "endpoints-controller";
/// Source of its events.
const SOURCE: &str = "endpoint-controller";
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
/// The pause after the API server has shown a Service that the cache lacks.
const RECHECK_AFTER: Duration = Duration::from_secs(30);

/// Starts the controller.
pub fn start(context: &Context) {
    let services = context.informer::<Service>();
    let pods = context.cached_pods();
    let endpoints = context.informer::<Endpoints>();
    let slices = context.informer::<EndpointSlice>();
    let queue = Queue::default();
    start_cleanup(context, &services, &endpoints);
    triggers::on_self(&services, &queue);
    backend::on_pods(&services, &pods, &queue);
    published::follow(&slices, &queue);
    triggers::on_self(&endpoints, &queue);
    let workers = context.config.concurrent.endpoint_syncs;
    let controller = EndpointsController {
        services,
        pods,
        endpoints,
        slices,
        trigger_times: TriggerTimes::default(),
    };
    context.run(Arc::new(controller), queue, SOURCE, workers);
}

/// Deletes Endpoints whose Service is gone. Users write Endpoints too, so a live read confirms that.
fn start_cleanup(context: &Context, services: &Informer<Service>, endpoints: &Informer<Endpoints>) {
    let queue = Queue::default();
    // The deleted Services whose Endpoints may still exist.
    let gone = Arc::new(Mutex::new(HashSet::new()));
    let observed = gone.clone();
    triggers::on_change(services, &queue, move |event| {
        let key = Key::of(event.object().as_ref());
        match event {
            Event::Deleted(_) => observed.lock().insert(key.clone()),
            Event::Added(_) | Event::Modified { .. } => observed.lock().remove(&key),
        };
        [key]
    });
    triggers::on_self(endpoints, &queue);
    let (services, endpoints) = (services.clone(), endpoints.clone());
    let (client, executor) = (context.client.clone(), context.executor(SOURCE));
    let workers = context.config.concurrent.endpoint_syncs;
    context.drive("endpoint_cleanup", queue, workers, move |key: Key| {
        let current = endpoints
            .get_key(&key)
            .filter(|_| services.get_key(&key).is_none());
        let deletion_observed = match current {
            Some(_) => gone.lock().contains(&key),
            None => gone.lock().remove(&key),
        };
        let plan = plan_without_service(current.as_deref(), deletion_observed);
        let (client, executor) = (client.clone(), executor.clone());
        async move {
            if plan.actions.is_empty() {
                return Ok(None);
            }
            let live = Api::<Service>::namespaced(client, &key.namespace)
                .get(&key.name)
                .await;
            match live {
                Ok(_) => return Ok(Some(RECHECK_AFTER)),
                Err(error) if requests::code(&error) == Some(404) => executor.execute(plan).await?,
                Err(error) => return Err(error.into()),
            }
            Ok(None)
        }
    });
}

struct EndpointsController {
    services: Informer<Service>,
    pods: Informer<CachedPod>,
    endpoints: Informer<Endpoints>,
    slices: Informer<EndpointSlice>,
    trigger_times: TriggerTimes,
}

impl Controller for EndpointsController {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plan(&self, key: &Key, _: Timestamp, _: Option<&Failure>) -> Plan {
        let current = self.endpoints.get_key(key);
        let Some(service) = self.services.get_key(key) else {
            self.trigger_times.forget(key);
            return Plan::nothing();
        };
        if !endpointslice::has_selector(&service) {
            let slices = self.slices.by_index(published::INDEX, &key.to_string());
            return published::reconcile(&service, &slices, current.as_deref());
        }
        let mut pods = self.pods.list_namespace(&key.namespace);
        pods.retain(|pod| backend::selects(&service, pod));
        let plan = reconcile(&service, &pods, current.as_deref());
        trigger_time::annotate(plan, self.trigger_times.next(&service, &pods))
    }
}

/// Deletes Endpoints without a Service if the Service's deletion was observed or this controller created them. Others
/// may be leader election locks.
fn plan_without_service(current: Option<&Endpoints>, deletion_observed: bool) -> Plan {
    let stale = current
        .filter(|endpoints| endpoints.metadata.deletion_timestamp.is_none())
        .filter(|endpoints| deletion_observed || is_ours(endpoints));
    Plan::of(stale.into_iter().map(Action::delete).collect())
}

fn is_ours(endpoints: &Endpoints) -> bool {
    let labels = endpoints.metadata.labels.as_ref();
    labels.is_some_and(|labels| labels.contains_key(MANAGED_BY))
}

fn reconcile(service: &Service, selected: &[Arc<CachedPod>], current: Option<&Endpoints>) -> Plan {
    let (subsets, truncated) = subsets(service, selected);
    plan_write(wanted_meta(service, current, truncated), subsets, current)
}

/// Creates or updates the Endpoints, unless they have this content.
fn plan_write(metadata: ObjectMeta, subsets: Vec<EndpointSubset>, current: Option<&Endpoints>) -> Plan {
    let wanted = Endpoints {
        metadata,
        subsets: (!subsets.is_empty()).then_some(subsets),
    };
    if current.is_some_and(|it| it.metadata == wanted.metadata && entries(it) == entries(&wanted)) {
        return Plan::nothing();
    }
    // An update that finds the object changed or deleted is repeated when that event arrives.
    let (action, reason, verb) = match current {
        None => (Action::create(&wanted), "FailedToCreateEndpoint", "create"),
        Some(_) => (
            Action::update(&wanted).tolerating(&[404, 409]),
            "FailedToUpdateEndpoint",
            "update",
        ),
    };
    let name = format!(
        "{}/{}",
        wanted.metadata.namespace.as_deref().unwrap_or_default(),
        wanted.metadata.name.as_deref().unwrap_or_default()
    );
    let message = format!("Failed to {verb} endpoint {name}: {{error}}");
    Plan::of(vec![action.on_failure(Note::warning(&wanted, reason, message))])
}

/// The ports, ready addresses and unready addresses of each subset, sorted. Upstream orders them by a hash, which is
/// no reason to rewrite its objects.
fn entries(endpoints: &Endpoints) -> Vec<(Vec<&EndpointPort>, [Vec<&EndpointAddress>; 2])> {
    let mut entries = Vec::new();
    for subset in endpoints.subsets.iter().flatten() {
        let mut ports = Vec::from_iter(subset.ports.iter().flatten());
        ports.sort_by_key(|port| (&port.name, port.port));
        let addresses = [&subset.addresses, &subset.not_ready_addresses].map(|side| {
            let mut addresses = Vec::from_iter(side.iter().flatten());
            addresses.sort_by_key(|it| (&it.ip, it.target_ref.as_ref().map(|pod| &pod.uid)));
            addresses
        });
        entries.push((ports, addresses));
    }
    entries.sort_by_key(|(ports, _)| ports.first().map(|port| (&port.name, port.port)));
    entries
}

fn wanted_meta(service: &Service, current: Option<&Endpoints>, truncated: bool) -> ObjectMeta {
    let mut meta = current.map(|e| e.metadata.clone()).unwrap_or_default();
    meta.name.clone_from(&service.metadata.name);
    meta.namespace.clone_from(&service.metadata.namespace);
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    if endpointslice::is_headless(service) {
        labels.insert(HEADLESS.to_owned(), String::new());
    } else {
        labels.remove(HEADLESS);
    }
    labels.insert(MANAGED_BY.to_owned(), SOURCE.to_owned());
    meta.labels = Some(labels);
    let mut annotations = meta.annotations.unwrap_or_default();
    if truncated {
        annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
    } else {
        annotations.remove(OVER_CAPACITY);
    }
    meta.annotations = (!annotations.is_empty()).then_some(annotations);
    meta
}

/// One subset for each group of ports that the same pods serve, in canonical order, and whether they are truncated.
fn subsets(service: &Service, selected: &[Arc<CachedPod>]) -> (Vec<EndpointSubset>, bool) {
    let spec = service.spec.as_ref();
    let publish_unready = spec.and_then(|s| s.publish_not_ready_addresses) == Some(true);
    let family = spec
        .and_then(|s| s.ip_families.as_ref()?.first().cloned())
        .unwrap_or_default();
    let has_ports = spec
        .and_then(|s| s.ports.as_ref())
        .is_some_and(|ports| !ports.is_empty());
    let is_listed = |pod: &CachedPod| {
        !pods::is_finished(pod) && (publish_unready || pod.identity.deletion_timestamp.is_none())
    };
    let with_ip = |pod| Some((backend::address(pod, &family)?, pod));
    let mut backends: Vec<(String, &CachedPod)> = selected
        .iter()
        .map(Arc::as_ref)
        .filter(|pod| is_listed(pod))
        .filter_map(with_ip)
        .collect();
    backends.sort_by(|a, b| (&a.0, &a.1.identity.uid).cmp(&(&b.0, &b.1.identity.uid)));
    let mut groups = by_shared_ports(service, backends.iter().map(|(_, pod)| *pod));
    if !has_ports && endpointslice::is_headless(service) && !backends.is_empty() {
        groups.insert((0..backends.len()).collect(), None);
    }
    let is_ready = Vec::from_iter(
        backends
            .iter()
            .map(|(_, pod)| publish_unready || pods::is_ready(pod)),
    );
    let split = |(positions, ports): (Vec<usize>, _)| {
        let (ready, unready) = positions.into_iter().partition(|&position| is_ready[position]);
        ([ready, unready], ports)
    };
    let (mut members, ports): (Vec<Members>, Vec<_>) = groups.into_iter().map(split).unzip();
    let truncated = truncate(&mut members);
    let addresses = |positions: Vec<usize>| {
        let listed = positions.iter().map(|&position| &backends[position]);
        (!positions.is_empty()).then(|| {
            listed
                .map(|(ip, pod)| address(service, pod, ip.clone()))
                .collect()
        })
    };
    let subset = |([ready, unready], ports): (Members, _)| {
        (!ready.is_empty() || !unready.is_empty()).then(|| EndpointSubset {
            addresses: addresses(ready),
            not_ready_addresses: addresses(unready),
            ports,
        })
    };
    (
        members.into_iter().zip(ports).filter_map(subset).collect(),
        truncated,
    )
}

/// The positions of a subset's ready pods, and of its unready ones.
type Members = [Vec<usize>; 2];

/// The ports that the same pods serve, by the positions of those pods.
fn by_shared_ports<'a>(
    service: &Service,
    pods: impl Iterator<Item = &'a CachedPod>,
) -> BTreeMap<Vec<usize>, Option<Vec<EndpointPort>>> {
    // The EndpointSlice controller reports the pods that are left out.
    let groups = Vec::from_iter(PortGroups::of(service, pods).groups);
    let mut by_port: BTreeMap<_, (EndpointPort, Vec<usize>)> = BTreeMap::new();
    for (group, (named, _)) in groups.iter().enumerate() {
        for port in ports_of(service, named) {
            let key = (port.name.clone(), port.port);
            by_port.entry(key).or_insert((port, Vec::new())).1.push(group);
        }
    }
    let mut by_groups: BTreeMap<Vec<usize>, Vec<EndpointPort>> = BTreeMap::new();
    for (port, serving) in by_port.into_values() {
        by_groups.entry(serving).or_default().push(port);
    }
    let with_pods = |(serving, ports): (Vec<usize>, Vec<EndpointPort>)| {
        let mut positions: Vec<usize> = serving
            .iter()
            .flat_map(|&group| groups[group].1.clone())
            .collect();
        positions.sort_unstable();
        (positions, Some(ports))
    };
    by_groups.into_iter().map(with_pods).collect()
}

fn ports_of(service: &Service, named: &NamedPorts) -> Vec<EndpointPort> {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_ref());
    let mut resolved: Vec<EndpointPort> = ports
        .into_iter()
        .flatten()
        .filter_map(|port| {
            Some(EndpointPort {
                name: port.name.clone().filter(|name| !name.is_empty()),
                port: named.resolve(port)?,
                protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())),
                app_protocol: port.app_protocol.clone(),
            })
        })
        .collect();
    resolved.sort_by(|a, b| (&a.name, a.port).cmp(&(&b.name, b.port)));
    resolved
}

fn address(service: &Service, pod: &CachedPod, ip: String) -> EndpointAddress {
    EndpointAddress {
        ip,
        hostname: backend::hostname(service, pod),
        node_name: Some(pods::node_name(pod).to_owned()).filter(|node| !node.is_empty()),
        target_ref: Some(ObjectReference {
            kind: Some("Pod".to_owned()),
            namespace: pod.identity.namespace.clone(),
            name: pod.identity.name.clone(),
            uid: pod.identity.uid.clone(),
            ..ObjectReference::default()
        }),
    }
}

/// Drops the addresses beyond the limit, unready ones first, and from each subset in proportion to its size. Returns
/// whether any were dropped.
fn truncate(subsets: &mut [Members]) -> bool {
    let (mut left, mut cut) = (ENDPOINTS_ADDRESSES_MAX, false);
    for side in 0..2 {
        let mut total: usize = subsets.iter().map(|members| members[side].len()).sum();
        cut |= total > left;
        for pods in subsets.iter_mut().map(|members| &mut members[side]) {
            let share = (pods.len() * left).div_ceil(total.max(1));
            total -= pods.len();
            pods.truncate(share);
            left -= pods.len();
        }
    }
    cut
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cached;
    use k8s_openapi::api::core::v1::{Pod, PodCondition, PodIP, PodStatus, ServicePort, ServiceSpec};

    fn pod(number: usize, ready: bool) -> Arc<CachedPod> {
        cached(Pod {
            metadata: ObjectMeta {
                name: Some(format!("p{number}")),
                ..ObjectMeta::default()
            },
            status: Some(PodStatus {
                phase: Some("Running".into()),
                pod_ips: Some(vec![PodIP {
                    ip: format!("10.0.{}.{}", number / 250, number % 250),
                }]),
                conditions: ready.then(|| {
                    vec![PodCondition {
                        type_: "Ready".into(),
                        status: "True".into(),
                        ..PodCondition::default()
                    }]
                }),
                ..PodStatus::default()
            }),
            spec: None,
        })
    }

    fn service() -> Service {
        Service {
            spec: Some(ServiceSpec {
                selector: Some([("app".to_owned(), "web".to_owned())].into()),
                cluster_ip: Some("10.96.0.5".into()),
                ports: Some(vec![ServicePort {
                    port: 80,
                    ..ServicePort::default()
                }]),
                ..ServiceSpec::default()
            }),
            ..Service::default()
        }
    }

    fn result(pods: &[Arc<CachedPod>]) -> Endpoints {
        serde_json::from_value(reconcile(&service(), pods, None).actions[0].body.clone()).unwrap()
    }

    #[test]
    fn separates_ready_and_unready_addresses() {
        let endpoints = result(&[pod(2, true), pod(1, true), pod(3, false)]);
        let subset = &endpoints.subsets.as_ref().unwrap()[0];
        let ips: Vec<_> = subset.addresses.iter().flatten().map(|a| a.ip.as_str()).collect();
        assert_eq!(ips, ["10.0.0.1", "10.0.0.2"]);
        assert_eq!(subset.not_ready_addresses.as_ref().unwrap().len(), 1);
        let again = reconcile(
            &service(),
            &[pod(1, true), pod(2, true), pod(3, false)],
            Some(&endpoints),
        );
        assert!(again.actions.is_empty());
    }

    #[test]
    fn does_not_rewrite_endpoints_that_differ_only_in_order() {
        let mut service = service();
        let ports = serde_json::json!([{"name": "a", "port": 80}, {"name": "b", "port": 81}]);
        service.spec.as_mut().unwrap().ports = crate::testing::object(ports);
        let pods = [pod(1, true), pod(2, true)];
        let mut stored: Endpoints =
            serde_json::from_value(reconcile(&service, &pods, None).actions[0].body.clone()).unwrap();
        let subset = &mut stored.subsets.as_mut().unwrap()[0];
        subset.ports.as_mut().unwrap().reverse();
        subset.addresses.as_mut().unwrap().reverse();
        assert!(reconcile(&service, &pods, Some(&stored)).actions.is_empty());
        let one_unready = [pod(1, true), pod(2, false)];
        assert_eq!(reconcile(&service, &one_unready, Some(&stored)).actions.len(), 1);
    }

    #[test]
    fn deletes_only_the_endpoints_of_a_deleted_service() {
        let by_hand = Endpoints {
            metadata: ObjectMeta {
                name: Some("e".into()),
                uid: Some("u".into()),
                resource_version: Some("7".into()),
                ..ObjectMeta::default()
            },
            subsets: None,
        };
        let mut ours = by_hand.clone();
        ours.metadata.labels = Some([(MANAGED_BY.to_owned(), SOURCE.to_owned())].into());
        for (current, deletion_observed, deleted) in [
            (Some(&by_hand), true, 1),
            (Some(&by_hand), false, 0),
            (Some(&ours), true, 1),
            (Some(&ours), false, 1),
            (None, true, 0),
        ] {
            let plan = plan_without_service(current, deletion_observed);
            assert_eq!(plan.actions.len(), deleted, "{current:?} {deletion_observed}");
        }
    }

    #[test]
    fn truncation_drops_unready_addresses_first() {
        let mut pods: Vec<_> = (0..999).map(|n| pod(n, true)).collect();
        pods.extend((1000..1010).map(|n| pod(n, false)));
        let endpoints = result(&pods);
        let subset = &endpoints.subsets.as_ref().unwrap()[0];
        assert_eq!(subset.addresses.as_ref().unwrap().len(), 999);
        assert_eq!(subset.not_ready_addresses.as_ref().unwrap().len(), 1);
        assert_eq!(
            endpoints.metadata.annotations.unwrap()[OVER_CAPACITY],
            "truncated"
        );
    }

    #[test]
    fn truncation_leaves_each_subset_its_share() {
        let subset = |count| [vec![0; count], Vec::new()];
        let mut subsets = vec![subset(1500), subset(500)];
        assert!(truncate(&mut subsets));
        assert_eq!(subsets, [subset(750), subset(250)]);
    }

    #[test]
    fn groups_ports_by_the_pods_that_serve_them() {
        let mut service = service();
        let ports =
            serde_json::json!([{"name": "a", "port": 80}, {"name": "b", "port": 81, "targetPort": "admin"}]);
        service.spec.as_mut().unwrap().ports = crate::testing::object(ports);
        let mut admin = pod(2, true).to_pod();
        let container = serde_json::json!({"ports": [{"name": "admin", "containerPort": 9000}]});
        admin.spec = crate::testing::object(serde_json::json!({"containers": [container]}));
        let shape = |subset: EndpointSubset| {
            let ports: Vec<i32> = subset.ports.unwrap().iter().map(|port| port.port).collect();
            (ports, subset.addresses.unwrap().len())
        };
        let found: Vec<_> = subsets(&service, &[pod(1, true), cached(admin)])
            .0
            .into_iter()
            .map(shape)
            .collect();
        assert_eq!(found, [(vec![80], 2), (vec![9000], 1)]);
    }
}
