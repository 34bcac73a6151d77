//! Mirrors the user-managed Endpoints of Services without a selector into EndpointSlices.
//!
//! Each port and address family gets one slice of at most 1000 addresses, ready ones first. Ports with the same
//! addresses share a slice. Leader election locks and Endpoints with the skip-mirror label are not mirrored.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointSubset, Endpoints, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Informer, Key};
use keelson_controller::{Failure, Note, Now, Plan, Planner, Queue};
use keelson_machinery::names::parse_ip_sloppy;

use crate::context::Context;
use crate::controllers::endpointslice::writes::{Changes, is_usable};
use crate::controllers::endpointslice::{self, MANAGED_BY, SERVICE_NAME};
use crate::limits::MIRRORED_ADDRESSES_MAX;
use crate::{owner, triggers};

const NAME: &str = "endpointslice-mirroring-controller";
const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// The label that disables mirroring.
pub(crate) const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Annotation of Endpoints that are a lock.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that are not copied to slices.
const NOT_COPIED: [&str; 2] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    crate::trigger_time::ANNOTATION,
];
/// The most addresses that regrouping by port may produce.
const REGROUPED_ADDRESSES_MAX: usize = 10 * MIRRORED_ADDRESSES_MAX;
/// The number of slices with the same endpoints that a further one may be joined with.
const MERGE_CANDIDATES_MAX: usize = 100;
/// Index of mirrored slices by the key of their Endpoints.
const INDEX: &str = "mirrored";

/// Starts the controller.
pub fn start(context: &Context) {
    let services = context.informer::<Service>();
    let endpoints = context.informer::<Endpoints>();
    let slices = context.informer::<EndpointSlice>();
    slices.add_index(INDEX, mirrored);
    let queue = Queue::default();
    // A Service has the name of its Endpoints.
    triggers::on_self(&services, &queue);
    triggers::on_self(&endpoints, &queue);
    endpointslice::on_slices(&slices, &queue, MANAGER);
    let workers = context.config.concurrent.mirroring_syncs;
    let controller = Mirror {
        services,
        endpoints,
        slices,
    };
    context.run_planner(controller, queue, NAME, workers);
}

fn mirrored(slice: &EndpointSlice) -> Vec<String> {
    endpointslice::service_of(slice, MANAGER)
        .iter()
        .map(Key::to_string)
        .collect()
}

struct Mirror {
    services: Informer<Service>,
    endpoints: Informer<Endpoints>,
    slices: Informer<EndpointSlice>,
}

impl Planner for Mirror {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plans(&self, key: &Key, _: Now, _: &[Failure]) -> Vec<Plan> {
        let endpoints = self.endpoints.get_key(key);
        let existing = self.slices.by_index(INDEX, &key.to_string());
        let service = self.services.get_key(key);
        let wanted = endpoints.filter(|endpoints| is_mirrored(endpoints, service.as_deref()));
        reconcile(wanted.as_deref(), existing)
    }
}

fn is_mirrored(endpoints: &Endpoints, service: Option<&Service>) -> bool {
    let meta = &endpoints.metadata;
    let skipped = meta.labels.as_ref().and_then(|labels| labels.get(SKIP));
    let lock = meta.annotations.as_ref().is_some_and(|a| a.contains_key(LEADER));
    let unselected = service
        .and_then(|service| service.spec.as_ref())
        .is_some_and(|spec| spec.selector.as_ref().is_none_or(BTreeMap::is_empty));
    unselected && !lock && skipped.is_none_or(|value| value != "true")
}

/// The writes that turn the existing slices into those of `endpoints`.
fn reconcile(endpoints: Option<&Endpoints>, existing: Vec<Arc<EndpointSlice>>) -> Vec<Plan> {
    let (mut changes, mut stored) = (Changes::default(), BTreeMap::new());
    for slice in existing {
        match stored.entry(family_and_ports(&slice)) {
            Entry::Vacant(entry) if slice.metadata.deletion_timestamp.is_none() => _ = entry.insert(slice),
            _ => changes.obsolete.push(slice),
        }
    }
    let metadata = endpoints.map(slice_metadata).unwrap_or_default();
    // The garbage collector may be orphaning the slices of deleted Endpoints.
    let adopts = endpoints.is_some_and(|endpoints| endpoints.metadata.deletion_timestamp.is_none());
    let (slices, skipped) = endpoints.map(slices_of).unwrap_or_default();
    for mut wanted in slices {
        let addresses = wanted.endpoints.take().unwrap_or_default();
        let Some(slice) = stored.remove(&family_and_ports(&wanted)) else {
            changes.create(addresses, || EndpointSlice {
                metadata: metadata.clone(),
                ..wanted
            });
            continue;
        };
        let needs_owner = adopts && !endpoints.is_some_and(|owner| is_usable(&slice, &owner.metadata));
        let same = !needs_owner
            && slice.endpoints.as_ref() == Some(&addresses)
            && slice.metadata.labels == metadata.labels
            && slice.metadata.annotations == metadata.annotations;
        if !same {
            changes.update(addresses, || {
                let mut updated = EndpointSlice::clone(&slice);
                updated.metadata.labels.clone_from(&metadata.labels);
                updated.metadata.annotations.clone_from(&metadata.annotations);
                if needs_owner {
                    updated
                        .metadata
                        .owner_references
                        .clone_from(&metadata.owner_references);
                }
                updated
            });
        }
        changes.kept.push(slice);
    }
    changes.obsolete.extend(stored.into_values());
    let mut plans = changes.into_plans(endpoints.map(|endpoints| &endpoints.metadata));
    plans.extend(
        endpoints
            .filter(|_| skipped > 0)
            .map(|endpoints| report_skipped(endpoints, skipped)),
    );
    plans
}

fn report_skipped(endpoints: &Endpoints, skipped: usize) -> Plan {
    let message = format!(
        "{skipped} addresses are not mirrored, because the limit for a port is {MIRRORED_ADDRESSES_MAX}"
    );
    let mut plan = Plan::nothing();
    plan.note(Note::warning(endpoints, "TooManyAddressesToMirror", message));
    plan
}

/// An empty list of ports is stored as null.
fn family_and_ports(slice: &EndpointSlice) -> (String, Vec<PortKey>) {
    let ports = slice.ports.iter().flatten().map(port_key);
    (slice.address_type.clone(), ports.collect())
}

/// The wanted slices without their metadata, which is the same in all of them, and the number of addresses left out.
fn slices_of(endpoints: &Endpoints) -> (Vec<EndpointSlice>, usize) {
    let (mut slices, mut skipped) = (Vec::new(), 0);
    for (ports, subsets) in split_shared_ports(by_ports(endpoints)) {
        let mut families: Vec<EndpointSlice> = Vec::new();
        let addresses = distinct_addresses(&subsets);
        skipped += addresses.len().saturating_sub(MIRRORED_ADDRESSES_MAX);
        for (ip, address, ready) in addresses.into_iter().take(MIRRORED_ADDRESSES_MAX) {
            let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
            let known = families.iter().position(|slice| slice.address_type == family);
            let at = known.unwrap_or_else(|| {
                families.push(EndpointSlice {
                    address_type: family.to_owned(),
                    ports: Some(ports.clone()),
                    ..EndpointSlice::default()
                });
                families.len() - 1
            });
            let list = families[at].endpoints.get_or_insert_default();
            list.push(endpoint(ip, address, ready));
        }
        slices.extend(families);
    }
    (merge_ports(slices), skipped)
}

/// Groups the subsets that have the same ports, in any order. No group is empty.
fn by_ports(endpoints: &Endpoints) -> Vec<Vec<&EndpointSubset>> {
    let mut groups: Vec<Vec<&EndpointSubset>> = Vec::new();
    let mut positions = BTreeMap::new();
    for subset in endpoints.subsets.iter().flatten() {
        let key: BTreeSet<_> = ports_of(subset).iter().map(port_key).collect();
        let at = *positions.entry(key).or_insert_with(|| {
            groups.push(Vec::new());
            groups.len() - 1
        });
        groups[at].push(subset);
    }
    groups
}

type PortKey = ([Option<String>; 3], Option<i32>);

fn port_key(port: &EndpointPort) -> PortKey {
    (
        [&port.name, &port.protocol, &port.app_protocol].map(Clone::clone),
        port.port,
    )
}

/// Regroups port sets so that each port is in one group, with all subsets that have it. This repeats addresses, so the
/// port sets stay as they are if the result would be too large.
fn split_shared_ports(sets: Vec<Vec<&EndpointSubset>>) -> Vec<(Vec<EndpointPort>, Vec<&EndpointSubset>)> {
    let mut sets_of_port: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (at, set) in sets.iter().enumerate() {
        for port in ports_of(set[0]) {
            sets_of_port.entry(port_key(&port)).or_default().push(at);
        }
    }
    let mut groups: BTreeMap<Vec<usize>, Vec<EndpointPort>> = BTreeMap::new();
    for (at, set) in sets.iter().enumerate() {
        let ports = ports_of(set[0]);
        if ports.is_empty() {
            groups.insert(vec![at], Vec::new());
        }
        for port in ports {
            let sharing = &sets_of_port[&port_key(&port)];
            if sharing[0] == at {
                groups.entry(sharing.clone()).or_default().push(port);
            }
        }
    }
    let sizes: Vec<usize> = sets
        .iter()
        .map(|set| set.iter().copied().map(size).sum())
        .collect();
    if groups.keys().flatten().map(|&at| sizes[at]).sum::<usize>() > REGROUPED_ADDRESSES_MAX {
        return sets.into_iter().map(|set| (ports_of(set[0]), set)).collect();
    }
    let mut regrouped = Vec::new();
    for (sharing, ports) in groups {
        regrouped.push((
            ports,
            sharing.into_iter().flat_map(|at| sets[at].clone()).collect(),
        ));
    }
    regrouped
}

/// The number of addresses; at least one.
fn size(subset: &EndpointSubset) -> usize {
    let lists = subset.addresses.iter().chain(&subset.not_ready_addresses);
    lists.map(Vec::len).sum::<usize>().max(1)
}

/// Each valid address once per target, with its readiness, ready ones first. One that is listed both ways is not ready.
fn distinct_addresses<'a>(subsets: &[&'a EndpointSubset]) -> Vec<(IpAddr, &'a EndpointAddress, bool)> {
    let (mut seen, mut distinct) = (BTreeSet::new(), Vec::new());
    for ready in [false, true] {
        for &subset in subsets {
            let listed = if ready {
                &subset.addresses
            } else {
                &subset.not_ready_addresses
            };
            for address in listed.iter().flatten() {
                let target = address
                    .target_ref
                    .as_ref()
                    .and_then(|target| target.uid.as_deref());
                if let Some(ip) = parse_ip_sloppy(&address.ip).map(|ip| ip.to_canonical())
                    && seen.insert((ip, target))
                {
                    distinct.push((ip, address, ready));
                }
            }
        }
    }
    distinct.sort_by_key(|&(_, _, ready)| !ready);
    distinct
}

/// Joins slices that have the same endpoints. Port names must stay unique within a slice.
fn merge_ports(slices: Vec<EndpointSlice>) -> Vec<EndpointSlice> {
    type PortNames = BTreeSet<Option<String>>;
    let mut merged: Vec<EndpointSlice> = Vec::new();
    // For each list of endpoints, the positions in `merged` with their port names.
    let mut candidates: HashMap<String, Vec<(usize, PortNames)>> = HashMap::new();
    for slice in slices {
        let names: BTreeSet<_> = slice
            .ports
            .iter()
            .flatten()
            .map(|port| port.name.clone())
            .collect();
        let key = serde_json::to_string(&slice.endpoints).expect("API types have only string keys");
        let same = candidates.entry(key).or_default();
        if let Some((at, taken)) = same.iter_mut().find(|(_, taken)| taken.is_disjoint(&names)) {
            taken.extend(names);
            let ports = merged[*at].ports.get_or_insert_default();
            ports.extend(slice.ports.into_iter().flatten());
        } else {
            same.extend((same.len() < MERGE_CANDIDATES_MAX).then_some((merged.len(), names)));
            merged.push(slice);
        }
    }
    merged
}

fn ports_of(subset: &EndpointSubset) -> Vec<EndpointPort> {
    let ports = subset.ports.iter().flatten().map(|port| EndpointPort {
        app_protocol: port.app_protocol.clone(),
        name: Some(port.name.clone().unwrap_or_default()),
        port: Some(port.port),
        protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())),
    });
    ports.collect()
}

fn endpoint(ip: IpAddr, address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![ip.to_string()],
        conditions: Some(EndpointConditions {
            ready: Some(ready),
            ..EndpointConditions::default()
        }),
        hostname: address.hostname.clone().filter(|name| !name.is_empty()),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

fn slice_metadata(endpoints: &Endpoints) -> ObjectMeta {
    let meta = &endpoints.metadata;
    let name = meta.name.clone().unwrap_or_default();
    let mut labels = meta.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.to_owned(), name.clone());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    let mut annotations = meta.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| !NOT_COPIED.contains(&name.as_str()));
    ObjectMeta {
        generate_name: Some(format!("{name}-")),
        namespace: meta.namespace.clone(),
        labels: Some(labels),
        annotations: Some(annotations).filter(|annotations| !annotations.is_empty()),
        owner_references: Some(vec![owner::reference(endpoints)]),
        ..ObjectMeta::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keelson_controller::Verb;
    use serde_json::{Value, json};

    fn endpoints(subsets: Value) -> Endpoints {
        serde_json::from_value(json!({
            "metadata": {"name": "db", "namespace": "n", "uid": "e", "annotations": {NOT_COPIED[0]: "x"}},
            "subsets": subsets,
        }))
        .unwrap()
    }

    /// The slices as they are created.
    fn slices_of(endpoints: &Endpoints) -> Vec<EndpointSlice> {
        let actions = crate::testing::merged(reconcile(Some(endpoints), Vec::new())).actions;
        actions
            .into_iter()
            .map(|action| crate::testing::object(action.body))
            .collect()
    }

    fn two_families() -> Endpoints {
        endpoints(json!([{
            "addresses": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}],
            "notReadyAddresses": [{"ip": "10.0.0.2"}],
            "ports": [{"port": 5432}],
        }]))
    }

    #[test]
    fn each_family_has_a_slice() {
        let slices = slices_of(&two_families());
        let shown: Vec<(String, Vec<(String, bool)>)> = slices
            .iter()
            .map(|slice| {
                let one = |e: &Endpoint| {
                    (
                        e.addresses[0].clone(),
                        e.conditions.as_ref().unwrap().ready.unwrap(),
                    )
                };
                (
                    slice.address_type.clone(),
                    slice.endpoints.iter().flatten().map(one).collect(),
                )
            })
            .collect();
        let v4 = vec![("10.0.0.1".to_owned(), true), ("10.0.0.2".to_owned(), false)];
        let v6 = vec![("fd00::1".to_owned(), true)];
        assert_eq!(shown, [("IPv4".to_owned(), v4), ("IPv6".to_owned(), v6)]);
        assert_eq!(slices[0].metadata.annotations, None);
        assert_eq!(mirrored(&slices[0]), ["n/db"]);
    }

    #[test]
    fn only_differences_are_written() {
        let existing: Vec<Arc<EndpointSlice>> =
            slices_of(&two_families()).into_iter().map(Arc::new).collect();
        assert!(reconcile(Some(&two_families()), existing.clone()).is_empty());
        let fewer = endpoints(json!([{"addresses": [{"ip": "10.0.0.9"}], "ports": [{"port": 5432}]}]));
        let verbs = |plans: Vec<Plan>| plans.iter().map(|plan| plan.actions[0].verb).collect::<Vec<_>>();
        assert_eq!(
            verbs(reconcile(Some(&fewer), existing.clone())),
            [Verb::Update, Verb::Delete]
        );
        assert_eq!(verbs(reconcile(None, existing)), [Verb::Delete, Verb::Delete]);
    }

    #[test]
    fn keeps_a_stored_slice_without_ports() {
        let endpoints = endpoints(json!([{"addresses": [{"ip": "10.0.0.1"}]}]));
        let stored = EndpointSlice {
            ports: None,
            ..slices_of(&endpoints).remove(0)
        };
        assert!(reconcile(Some(&endpoints), vec![Arc::new(stored)]).is_empty());
    }

    #[test]
    fn subsets_with_the_same_addresses_share_a_slice() {
        let port_counts = |ip: &str, name: &str| -> Vec<usize> {
            let subsets = json!([
                {"addresses": [{"ip": "10.0.0.1"}], "ports": [{"name": "sql", "port": 5432}]},
                {"addresses": [{"ip": ip}], "ports": [{"name": name, "port": 9187}]},
            ]);
            let slices = slices_of(&endpoints(subsets));
            slices
                .iter()
                .map(|slice| slice.ports.iter().flatten().count())
                .collect()
        };
        assert_eq!(port_counts("10.0.0.1", "metrics"), [2]);
        assert_eq!(port_counts("10.0.0.2", "metrics"), [1, 1]);
        assert_eq!(port_counts("10.0.0.1", "sql"), [1, 1]);
    }

    #[test]
    fn repeated_address_is_mirrored_once_and_not_ready_wins() {
        let (sql, web) = (
            json!({"name": "sql", "port": 1}),
            json!({"name": "web", "port": 2}),
        );
        let (one, two) = (json!({"ip": "10.0.0.1"}), json!({"ip": "10.0.0.2"}));
        let other_pod = json!({"ip": "10.0.0.2", "targetRef": {"uid": "p"}});
        let slices = slices_of(&endpoints(json!([
            {"addresses": [one, two, two, other_pod], "ports": [sql, web]},
            {"notReadyAddresses": [one], "ports": [web, sql]},
        ])));
        let wanted = [(two, true), (other_pod, true), (one, false)].map(|(address, ready)| {
            let address: EndpointAddress = crate::testing::object(address);
            endpoint(address.ip.parse().unwrap(), &address, ready)
        });
        assert_eq!(slices.len(), 1);
        assert_eq!(slices[0].endpoints, Some(wanted.to_vec()));
    }

    #[test]
    fn a_slice_is_bounded() {
        let many: Vec<Value> = (0..=MIRRORED_ADDRESSES_MAX)
            .map(|n| json!({"ip": format!("10.0.{}.{}", n / 250, n % 250)}))
            .collect();
        let (slices, _) = super::slices_of(&endpoints(json!([
            {"addresses": many, "ports": [{"port": 1}]},
            {"addresses": [{"ip": "10.1.0.1"}], "ports": [{"port": 1}]},
        ])));
        assert_eq!(
            slices[0].endpoints.iter().flatten().count(),
            MIRRORED_ADDRESSES_MAX
        );
    }

    #[test]
    fn mirrors_only_user_managed_endpoints() {
        let service = |selector: Value| -> Service {
            serde_json::from_value(json!({"spec": {"selector": selector}})).unwrap()
        };
        let plain = two_families();
        assert!(is_mirrored(&plain, Some(&service(Value::Null))));
        assert!(!is_mirrored(&plain, Some(&service(json!({"a": "b"})))));
        assert!(!is_mirrored(&plain, None));
        let mut lock = plain.clone();
        lock.metadata.annotations = Some([(LEADER.to_owned(), "{}".to_owned())].into());
        assert!(!is_mirrored(&lock, Some(&service(Value::Null))));
        let mut skipped = plain;
        skipped.metadata.labels = Some([(SKIP.to_owned(), "true".to_owned())].into());
        assert!(!is_mirrored(&skipped, Some(&service(Value::Null))));
    }

    #[test]
    fn shared_port_gets_one_slice_unless_that_multiplies_addresses() {
        let shapes = |count: usize| -> Vec<(usize, usize)> {
            let port = |n: usize| json!({"name": format!("p{n}"), "port": n + 1});
            let address = |n: usize| json!({"ip": format!("10.0.{}.{}", n / 250, n % 250)});
            let addresses: Vec<_> = (0..count).map(address).collect();
            let ports: Vec<_> = (0..=count).map(port).collect();
            let mut subsets = vec![json!({"addresses": addresses, "ports": ports})];
            subsets
                .extend((0..count).map(|n| json!({"addresses": [address(count + n)], "ports": [port(n)]})));
            let shape = |slice: &EndpointSlice| {
                (
                    slice.ports.iter().flatten().count(),
                    slice.endpoints.iter().flatten().count(),
                )
            };
            slices_of(&endpoints(json!(subsets))).iter().map(shape).collect()
        };
        assert_eq!(shapes(1), [(1, 1), (1, 2)]);
        assert_eq!(shapes(100)[..2], [(101, 100), (1, 1)]);
    }

    /// The garbage collector would delete a slice that names the earlier object.
    #[test]
    fn recreated_endpoints_take_over_their_slices() {
        let mut endpoints = endpoints(json!([{"addresses": [{"ip": "10.0.0.1"}]}]));
        let stored = Vec::from_iter(slices_of(&endpoints).into_iter().map(Arc::new));
        endpoints.metadata.uid = Some("recreated".into());
        let plan = crate::testing::merged(reconcile(Some(&endpoints), stored.clone()));
        assert_eq!(plan.actions.len(), 1);
        let owners = &plan.actions[0].body["metadata"]["ownerReferences"];
        assert_eq!((&owners[0]["uid"], owners.get(1)), (&json!("recreated"), None));

        endpoints.metadata.deletion_timestamp = crate::testing::object(json!(crate::testing::at(0)));
        assert!(reconcile(Some(&endpoints), stored).is_empty());
    }

    #[test]
    fn addresses_are_mirrored_in_canonical_form() {
        for (given, family, canonical) in [
            ("10.000.0.1", "IPv4", "10.0.0.1"),
            ("::ffff:10.0.0.1", "IPv4", "10.0.0.1"),
            ("FD00:0::1", "IPv6", "fd00::1"),
        ] {
            let slices = json!(slices_of(&endpoints(json!([{"addresses": [{"ip": given}]}]))));
            assert_eq!(slices[0]["addressType"], family, "{given}");
            assert_eq!(slices[0]["endpoints"][0]["addresses"], json!([canonical]));
        }
    }

    #[test]
    fn warns_of_addresses_beyond_the_limit() {
        for (count, warnings) in [(MIRRORED_ADDRESSES_MAX, 0), (MIRRORED_ADDRESSES_MAX + 2, 1)] {
            let addresses = Vec::from_iter((0..count).map(|at| json!({"ip": format!("fd00::1:{at:x}")})));
            let plans = reconcile(Some(&endpoints(json!([{"addresses": addresses}]))), Vec::new());
            let notes = Vec::from_iter(plans.iter().flat_map(|plan| &plan.report.notes));
            assert_eq!(notes.len(), warnings);
            assert!(notes.iter().all(|note| note.message.starts_with("2 addresses")));
        }
    }
}
