//! What one object uses of each resource a quota may name.

use jiff::Timestamp;
use keelson_machinery::GroupResource;
use keelson_machinery::quantity::Quantity;
use serde_json::Value;

use crate::json::{items, str_of};
use crate::resources::{self, PodResources, ResourceList, list_from_json};

pub(super) const RESOURCE_CLAIMS: GroupResource = GroupResource::new("resource.k8s.io", "resourceclaims");
pub(super) const DEVICE_CLASS_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";
/// A request for all devices is charged the most that one claim can be allocated.
const DEVICES_PER_CLAIM_MAX: i64 = 32;
const CLASS_SUFFIX: &str = ".storageclass.storage.k8s.io/";
/// The resources whose limits count. A quota on any other limit has no effect.
const LIMITED: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
/// Core resources whose objects are counted under their plain name too.
pub const PLAIN_COUNTS: [&str; 7] = [
    "pods",
    "services",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
];

/// Like [`usage`], but a pod that has outlived its deletion grace period (on a lost node, say) counts only as an object.
pub fn usage_at(resource: &GroupResource, object: &Value, now: Timestamp) -> ResourceList {
    let mut usage = usage(resource, object);
    let metadata = &object["metadata"];
    if resource.group.is_empty()
        && resource.resource == "pods"
        && let Some(grace_s) = metadata["deletionGracePeriodSeconds"].as_i64()
        && let Ok(deleted) = str_of(&metadata["deletionTimestamp"]).parse::<Timestamp>()
        && now.as_second() > deleted.as_second().saturating_add(grace_s)
    {
        usage.retain(|name, _| name == "count/pods");
    }
    usage
}

/// What the object uses, by the names that a quota can limit.
pub fn usage(resource: &GroupResource, object: &Value) -> ResourceList {
    let mut usage = ResourceList::new();
    let mut count = |name: String, number: usize| {
        let number = i64::try_from(number).unwrap_or(i64::MAX);
        usage.insert(name, Quantity::from_i64(number));
    };
    count(format!("count/{resource}"), 1);
    if !resource.group.is_empty() {
        if *resource == RESOURCE_CLAIMS {
            devices(&mut usage, object);
        }
        return usage;
    }
    match resource.resource.as_ref() {
        "pods" if !matches!(str_of(&object["status"]["phase"]), "Failed" | "Succeeded") => {
            count("pods".to_owned(), 1);
            pod(&mut usage, &PodResources::from_json_pod(object));
        }
        // A pod that has ended uses nothing but its own entry.
        "pods" => {}
        "services" => {
            count("services".to_owned(), 1);
            let (node_ports, balancers) = service(&object["spec"]);
            count("services.nodeports".to_owned(), node_ports);
            count("services.loadbalancers".to_owned(), balancers);
        }
        "persistentvolumeclaims" => {
            count("persistentvolumeclaims".to_owned(), 1);
            claim(&mut usage, object);
        }
        other if PLAIN_COUNTS.contains(&other) => count(other.to_owned(), 1),
        _ => {}
    }
    usage
}

fn pod(usage: &mut ResourceList, pod: &PodResources) {
    for (name, quantity) in pod.requests() {
        if matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage") || name.starts_with("hugepages-") {
            usage.insert(name.clone(), quantity);
        }
        usage.insert(format!("requests.{name}"), quantity);
    }
    for (name, quantity) in pod.limits() {
        if LIMITED.contains(&name.as_str()) {
            usage.insert(format!("limits.{name}"), quantity);
        }
    }
}

/// A request with alternatives is charged the largest one of each device class.
fn devices(usage: &mut ResourceList, claim: &Value) {
    for request in items(&claim["spec"]["devices"]["requests"]) {
        let mut largest = ResourceList::new();
        for choice in items(&request["firstAvailable"]).chain(request.get("exactly")) {
            let count = match str_of(&choice["allocationMode"]) {
                "All" => DEVICES_PER_CLAIM_MAX,
                _ => choice["count"].as_i64().unwrap_or(1),
            };
            let name = format!("{}{DEVICE_CLASS_SUFFIX}", str_of(&choice["deviceClassName"]));
            resources::raise_to(&mut largest, &[(name, Quantity::from_i64(count))].into());
        }
        resources::add(usage, &largest);
    }
}

/// Node ports and load balancers.
fn service(spec: &Value) -> (usize, usize) {
    let ports = items(&spec["ports"]);
    match str_of(&spec["type"]) {
        "NodePort" => (ports.len(), 0),
        "LoadBalancer" if spec["allocateLoadBalancerNodePorts"] == false => {
            let given = ports.filter(|port| port["nodePort"].as_i64().is_some_and(|port| port != 0));
            (given.count(), 1)
        }
        "LoadBalancer" => (ports.len(), 1),
        _ => (0, 0),
    }
}

fn claim(usage: &mut ResourceList, claim: &Value) {
    let beta = claim["metadata"]["annotations"]["volume.beta.kubernetes.io/storage-class"].as_str();
    let class = beta.unwrap_or_else(|| str_of(&claim["spec"]["storageClassName"]));
    // A claim that was shrunk after a failed expansion may still hold the larger size.
    let sizes = [
        &claim["spec"]["resources"]["requests"],
        &claim["status"]["allocatedResources"],
    ];
    let storage = sizes
        .into_iter()
        .filter_map(|list| list_from_json(list).remove("storage"))
        .max()
        .map(whole_bytes);
    if !class.is_empty() {
        usage.insert(
            format!("{class}{CLASS_SUFFIX}persistentvolumeclaims"),
            Quantity::from_i64(1),
        );
    }
    if let Some(storage) = storage {
        usage.insert("requests.storage".to_owned(), storage);
        if !class.is_empty() {
            usage.insert(format!("{class}{CLASS_SUFFIX}requests.storage"), storage);
        }
    }
}

/// A size rounded up. A quota's status refuses a fraction for the storage of a class.
fn whole_bytes(size: Quantity) -> Quantity {
    // Of two equal sizes this is the second, which has the claim's format.
    Quantity::from_i64(size.value()).max(size)
}

/// Whether objects of this resource can use what the quota names.
pub fn tracks(resource: &GroupResource, name: &str) -> bool {
    if name
        .strip_prefix("count/")
        .is_some_and(|counted| counted == resource.to_string())
    {
        return true;
    }
    if !resource.group.is_empty() {
        return *resource == RESOURCE_CLAIMS && name.ends_with(DEVICE_CLASS_SUFFIX);
    }
    match resource.resource.as_ref() {
        "pods" => {
            matches!(name, "pods" | "cpu" | "memory" | "ephemeral-storage")
                || name.starts_with("hugepages-")
                || name
                    .strip_prefix("requests.")
                    .is_some_and(|rest| rest != "storage")
                || name
                    .strip_prefix("limits.")
                    .is_some_and(|rest| LIMITED.contains(&rest))
        }
        "services" => matches!(name, "services" | "services.nodeports" | "services.loadbalancers"),
        "persistentvolumeclaims" => {
            matches!(name, "persistentvolumeclaims" | "requests.storage") || name.contains(CLASS_SUFFIX)
        }
        other => PLAIN_COUNTS.contains(&other) && other == name,
    }
}
