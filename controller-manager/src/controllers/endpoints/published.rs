//! The Endpoints of the Services that Keelson's add-ons fill with their own EndpointSlices, such as `kube-dns`.
//!
//! Upstream's counterparts have pods behind them, and some programs read only Endpoints. The add-ons cannot write that
//! object themselves, because each node may change only its own slice.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::{Informer, Key};
use keelson_controller::{Plan, Queue};
use kube::ResourceExt;

use super::{MANAGED_BY, Members, is_ours, plan_write, truncate, wanted_meta};
use crate::controllers::endpointslice;
use crate::controllers::endpointslice_mirroring::SKIP;

/// The managers of the add-ons' slices.
const PUBLISHERS: [&str; 3] = ["cluster-dns.keelson", "keelson-ingress", "keelson-metrics"];
/// The manager of Endpoints that were made from slices.
const MANAGER: &str = "endpoint-controller.keelson";
/// Index of the add-ons' slices by their Service.
pub(super) const INDEX: &str = "published";

/// Indexes the add-ons' slices, and queues the Service of each that changes.
pub(super) fn follow(slices: &Informer<EndpointSlice>, queue: &Queue<Key>) {
    slices.add_index(INDEX, by_service);
    for publisher in PUBLISHERS {
        endpointslice::on_slices(slices, queue, publisher);
    }
}

fn by_service(slice: &EndpointSlice) -> Vec<String> {
    let services = PUBLISHERS
        .iter()
        .filter_map(|publisher| endpointslice::service_of(slice, publisher));
    services.map(|key| key.to_string()).collect()
}

/// Plans the Endpoints of a Service without a selector. Those that a user has written stay as they are.
pub(super) fn reconcile(
    service: &Service,
    slices: &[Arc<EndpointSlice>],
    current: Option<&Endpoints>,
) -> Plan {
    let manager = current.and_then(|current| current.labels().get(MANAGED_BY));
    let is_wanted = manager.is_some_and(|manager| manager == MANAGER)
        || (!slices.is_empty() && current.is_none_or(is_ours));
    let is_alias = service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("ExternalName");
    if !is_wanted || is_alias {
        return Plan::nothing();
    }
    let (subsets, truncated) = subsets(service, slices);
    let mut metadata = wanted_meta(service, current, truncated);
    let labels = metadata.labels.get_or_insert_default();
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    // Mirrored slices would repeat every endpoint without its hints, and so turn the hints off.
    labels.insert(SKIP.to_owned(), "true".to_owned());
    plan_write(metadata, subsets, current)
}

/// The addresses that serve the same ports, each with its readiness and node.
struct Group<'a> {
    ports: Vec<EndpointPort>,
    addresses: BTreeMap<&'a String, (bool, Option<&'a String>)>,
}

/// Groups the addresses of the Service's primary family. The result does not depend on the order of `slices`.
fn groups<'a>(service: &Service, slices: &'a [Arc<EndpointSlice>]) -> Vec<Group<'a>> {
    let spec = service.spec.as_ref();
    let family = spec.and_then(|spec| spec.ip_families.as_ref()?.first());
    let family = family.map_or("IPv4", String::as_str);
    let mut slices = Vec::from_iter(slices.iter().filter(|slice| slice.address_type == family));
    slices.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
    let mut groups = BTreeMap::new();
    for slice in slices {
        let ports = ports_of(slice);
        if ports.is_empty() {
            continue;
        }
        let key = Vec::from_iter(
            ports
                .iter()
                .map(|port| (port.name.clone(), port.port, port.protocol.clone())),
        );
        let group = groups.entry(key).or_insert_with(|| Group {
            ports,
            addresses: BTreeMap::new(),
        });
        for endpoint in slice.endpoints.iter().flatten() {
            let Some(ip) = endpoint.addresses.first() else {
                continue;
            };
            let is_ready = endpoint.conditions.as_ref().and_then(|state| state.ready) != Some(false);
            // A renamed node has two slices for a while, and the ready one counts.
            if is_ready || !group.addresses.contains_key(ip) {
                group
                    .addresses
                    .insert(ip, (is_ready, endpoint.node_name.as_ref()));
            }
        }
    }
    groups.into_values().collect()
}

/// In the slice's order, because some clients take the first port.
fn ports_of(slice: &EndpointSlice) -> Vec<EndpointPort> {
    let ports = slice.ports.iter().flatten().filter_map(|port| {
        Some(EndpointPort {
            name: port.name.clone().filter(|name| !name.is_empty()),
            port: port.port?,
            protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())),
            app_protocol: port.app_protocol.clone(),
        })
    });
    ports.collect()
}

/// One subset for each list of ports, and whether they are truncated.
fn subsets(service: &Service, slices: &[Arc<EndpointSlice>]) -> (Vec<EndpointSubset>, bool) {
    let (mut addresses, mut members, mut ports) = (Vec::new(), Vec::<Members>::new(), Vec::new());
    for group in groups(service, slices) {
        let mut positions = Members::default();
        for (ip, (is_ready, node)) in group.addresses {
            positions[usize::from(!is_ready)].push(addresses.len());
            addresses.push(EndpointAddress {
                ip: ip.clone(),
                node_name: node.cloned(),
                ..EndpointAddress::default()
            });
        }
        members.push(positions);
        ports.push(group.ports);
    }
    let truncated = truncate(&mut members);
    let listed = |positions: &[usize]| {
        (!positions.is_empty()).then(|| Vec::from_iter(positions.iter().map(|&at| addresses[at].clone())))
    };
    let subsets = members
        .iter()
        .zip(ports)
        .filter(|(positions, _)| positions.iter().any(|side| !side.is_empty()))
        .map(|([ready, unready], ports)| EndpointSubset {
            addresses: listed(ready),
            not_ready_addresses: listed(unready),
            ports: Some(ports),
        });
    (subsets.collect(), truncated)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::object;

    fn service() -> Service {
        object(
            json!({"metadata": {"name": "kube-dns", "labels": {"k8s-app": "kube-dns"}},
            "spec": {"clusterIP": "10.96.0.10", "ipFamilies": ["IPv4"]}}),
        )
    }

    fn ports() -> Value {
        json!([{"name": "tcp-80", "port": 80, "protocol": "TCP"}, {"name": "tcp-443", "port": 443, "protocol": "TCP"}])
    }

    fn slice(node: &str, ip: &str, ready: bool) -> Arc<EndpointSlice> {
        Arc::new(object(json!({
            "metadata": {"name": node}, "addressType": if ip.contains(':') { "IPv6" } else { "IPv4" },
            "ports": ports(),
            "endpoints": [{"addresses": [ip], "conditions": {"ready": ready}, "nodeName": node}],
        })))
    }

    fn written(slices: &[Arc<EndpointSlice>], current: Option<&Endpoints>) -> Option<Endpoints> {
        let plan = reconcile(&service(), slices, current);
        plan.actions.first().map(|action| object(action.body.clone()))
    }

    #[test]
    fn joins_the_slices_of_the_primary_family_and_is_not_mirrored() {
        let mut slices = [
            slice("one", "10.0.0.1", true),
            slice("renamed", "10.0.0.1", false),
            slice("two", "10.0.0.2", false),
            slice("three", "fd00::3", true),
        ];
        let endpoints = written(&slices, None).unwrap();
        assert_eq!(
            json!(endpoints.subsets),
            json!([{"addresses": [{"ip": "10.0.0.1", "nodeName": "one"}],
                "notReadyAddresses": [{"ip": "10.0.0.2", "nodeName": "two"}], "ports": ports()}])
        );
        assert_eq!(
            json!(endpoints.labels()),
            json!({"k8s-app": "kube-dns", MANAGED_BY: MANAGER, SKIP: "true"})
        );
        slices.reverse();
        assert_eq!(written(&slices, Some(&endpoints)), None);
        assert_eq!(written(&[], Some(&endpoints)).unwrap().subsets, None);
    }

    #[test]
    fn leaves_the_endpoints_of_users_and_of_other_services() {
        let slices = [slice("one", "10.0.0.1", true)];
        let by_hand: Endpoints = object(json!({"metadata": {"name": "kube-dns"}}));
        let of_pods: Endpoints =
            object(json!({"metadata": {"name": "kube-dns", "labels": {MANAGED_BY: "endpoint-controller"}}}));
        assert_eq!(written(&[], None), None);
        assert_eq!(written(&[], Some(&of_pods)), None);
        assert_eq!(written(&slices, Some(&by_hand)), None);
        assert_eq!(
            written(&slices, Some(&of_pods)).unwrap().labels()[MANAGED_BY],
            MANAGER
        );
    }
}
