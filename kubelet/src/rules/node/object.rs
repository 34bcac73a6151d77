//! The Node object this kubelet registers and the status it keeps. Pure.

use super::conditions::{self, Health};
use crate::rules::runtime::features::Features;
use crate::rules::runtime::resources::{self, PodLimits};
use crate::settings::PROVIDED_NODE_IP;
use crate::settings::thresholds::Thresholds;
use crate::system::machine::{FsFigures, Machine};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeDaemonEndpoints, NodeFeatures, NodeRuntimeHandler,
    NodeRuntimeHandlerFeatures, NodeSpec, NodeStatus, NodeSwapStatus, NodeSystemInfo, Taint,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_machinery::quantity::Quantity as Parsed;
use keelson_proto::cri::v1::{Image, RuntimeHandler};
use std::collections::BTreeMap;

/// The features that the scheduler and the API server check before they rely on this node. Sorted.
const DECLARED_FEATURES: [&str; 3] = [
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];

/// Everything that goes into the object.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub name: String,
    pub hostname: String,
    pub addresses: Vec<String>,
    pub machine: Machine,
    pub fs: FsFigures,
    pub max_pods: usize,
    pub port: u16,
    pub runtime_version: String,
    pub kubelet_version: String,
    pub labels: BTreeMap<String, String>,
    pub taints: Vec<Taint>,
    pub provider_id: Option<String>,
    pub schedulable: bool,
    pub pod_cidr: String,
    /// Held back from pods, by resource.
    pub reserved: BTreeMap<String, Quantity>,
    pub thresholds: Thresholds,
    /// Images the status names at most.
    pub images_max: usize,
    pub annotations: BTreeMap<String, String>,
    /// `localStorageCapacityIsolation`.
    pub isolates_storage: bool,
}

/// Labels every node has.
pub fn default_labels(facts: &Facts) -> BTreeMap<String, String> {
    let arch = facts.machine.architecture.to_owned();
    let mut labels = BTreeMap::from([
        ("kubernetes.io/hostname".to_owned(), facts.hostname.clone()),
        ("kubernetes.io/os".to_owned(), "linux".to_owned()),
        ("kubernetes.io/arch".to_owned(), arch.clone()),
        ("beta.kubernetes.io/os".to_owned(), "linux".to_owned()),
        ("beta.kubernetes.io/arch".to_owned(), arch),
    ]);
    labels.extend(facts.labels.clone());
    labels
}

/// The labels of the operating system and the architecture that `node` has lost, or has with another value.
pub(crate) fn missing_platform_labels(node: &Node, facts: &Facts) -> BTreeMap<String, String> {
    let stored = node.metadata.labels.as_ref();
    let mut labels = default_labels(facts);
    labels.retain(|key, value| {
        matches!(key.as_str(), "kubernetes.io/os" | "kubernetes.io/arch")
            && stored.and_then(|stored| stored.get(key)) != Some(&*value)
    });
    labels
}

/// The object to create.
pub fn initial(facts: &Facts) -> Node {
    let mut taints = facts.taints.clone();
    if !facts.schedulable {
        taints.push(Taint {
            key: "node.kubernetes.io/unschedulable".into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        });
    }
    Node {
        metadata: ObjectMeta {
            name: Some(facts.name.clone()),
            labels: Some(default_labels(facts)),
            annotations: Some(facts.annotations.clone()),
            ..ObjectMeta::default()
        },
        spec: Some(NodeSpec {
            taints: (!taints.is_empty()).then_some(taints),
            unschedulable: (!facts.schedulable).then_some(true),
            provider_id: facts.provider_id.clone(),
            ..NodeSpec::default()
        }),
        status: None,
    }
}

/// The patch for a Node that exists already.
pub(crate) fn registration_patch(facts: &Facts) -> serde_json::Value {
    let mut annotations = serde_json::json!(facts.annotations);
    // A cloud controller manager sets no addresses while this names one that the machine no longer has.
    annotations[PROVIDED_NODE_IP] = serde_json::json!(facts.annotations.get(PROVIDED_NODE_IP));
    serde_json::json!({"metadata": {"labels": default_labels(facts), "annotations": annotations}})
}

pub fn capacity(facts: &Facts) -> BTreeMap<String, Quantity> {
    let mut out = BTreeMap::from([
        ("cpu".to_owned(), facts.machine.cpus.to_string()),
        (
            "memory".to_owned(),
            format!("{}Ki", facts.machine.memory_bytes / 1024),
        ),
        ("pods".to_owned(), facts.max_pods.to_string()),
    ]);
    if facts.isolates_storage {
        out.insert("ephemeral-storage".into(), facts.fs.bytes.to_string());
    }
    for (size, pool) in &facts.machine.huge_pages {
        out.insert(
            resources::huge_page_resource(*size),
            Parsed::from_bytes(*pool).to_string(),
        );
    }
    out.into_iter()
        .map(|(name, amount)| (name, Quantity(amount)))
        .collect()
}

/// The extended resources in a resource list, such as `example.com/gpu`.
pub fn extended(list: &Option<BTreeMap<String, Quantity>>) -> BTreeMap<String, Quantity> {
    list.iter()
        .flatten()
        .filter(|(name, _)| name.contains('/'))
        .map(|(name, amount)| (name.clone(), amount.clone()))
        .collect()
}

/// The limits of `kubepods`: capacity minus reservations. Eviction thresholds are not subtracted.
pub fn limits_of_all(facts: &Facts, enforced: bool) -> PodLimits {
    let reserved = |name: &str, read: fn(&Quantity) -> i64| facts.reserved.get(name).map_or(0, read);
    let milli_cpu = facts.machine.cpus as i64 * 1000 - reserved("cpu", crate::quantity::milli);
    let memory = facts.machine.memory_bytes - reserved("memory", crate::quantity::value);
    PodLimits {
        cpu_shares: resources::shares(milli_cpu.max(0)),
        cpu_quota_us: None,
        memory_bytes: (enforced && memory > 0).then_some(memory),
    }
}

/// Capacity without what is reserved and what eviction would keep free (by default 100 MiB of memory, a tenth of the disk).
pub fn allocatable(facts: &Facts) -> BTreeMap<String, Quantity> {
    let mut out = capacity(facts);
    let reserved = |name: &str| facts.reserved.get(name).map_or(0, crate::quantity::value);
    let kept =
        |of: fn(&Thresholds, u64) -> u64, total: i64| of(&facts.thresholds, total.max(0) as u64) as i64;
    let reserved_cpu = facts.reserved.get("cpu").map_or(0, crate::quantity::milli);
    if reserved_cpu > 0 {
        let milli = facts.machine.cpus as i64 * 1000 - reserved_cpu;
        out.insert("cpu".into(), Quantity(format!("{}m", milli.max(0))));
    }
    let memory = facts.machine.memory_bytes
        - kept(Thresholds::memory_kept, facts.machine.memory_bytes)
        - reserved("memory")
        - facts.machine.huge_pages.values().sum::<i64>();
    for (size, pool) in &facts.machine.huge_pages {
        let name = resources::huge_page_resource(*size);
        let left = Parsed::from_bytes((pool - reserved(&name)).max(0));
        out.insert(name, Quantity(left.to_string()));
    }
    out.insert("memory".into(), Quantity(format!("{}Ki", memory.max(0) / 1024)));
    let disk = facts.fs.bytes as i64
        - kept(Thresholds::disk_kept, facts.fs.bytes as i64)
        - reserved("ephemeral-storage");
    if facts.isolates_storage {
        out.insert("ephemeral-storage".into(), Quantity(disk.max(0).to_string()));
    }
    out
}

/// The status, and the events of conditions that changed.
pub fn status(
    old: &NodeStatus,
    facts: &Facts,
    health: &Health,
    images: &[Image],
    runtime: &Features,
    now: Timestamp,
) -> (NodeStatus, Vec<&'static str>) {
    let (conditions, events) = conditions::render(old.conditions.as_deref().unwrap_or_default(), health, now);
    let machine = &facts.machine;
    let mut addresses: Vec<NodeAddress> = facts
        .addresses
        .iter()
        .map(|ip| NodeAddress {
            type_: "InternalIP".into(),
            address: ip.clone(),
        })
        .collect();
    addresses.push(NodeAddress {
        type_: "Hostname".into(),
        address: facts.hostname.clone(),
    });
    let status = NodeStatus {
        addresses: Some(addresses),
        capacity: Some(capacity(facts)),
        allocatable: Some(allocatable(facts)),
        conditions: Some(conditions),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint {
                port: i32::from(facts.port),
            }),
        }),
        node_info: Some(NodeSystemInfo {
            architecture: machine.architecture.into(),
            boot_id: machine.boot_id.clone(),
            container_runtime_version: facts.runtime_version.clone(),
            kernel_version: machine.kernel.clone(),
            kubelet_version: facts.kubelet_version.clone(),
            machine_id: machine.machine_id.clone(),
            operating_system: "linux".into(),
            os_image: machine.os_image.clone(),
            system_uuid: machine.system_uuid.clone(),
            swap: (machine.swap_bytes > 0).then_some(NodeSwapStatus {
                capacity: Some(machine.swap_bytes),
            }),
            ..NodeSystemInfo::default()
        }),
        images: Some(render_images(images, facts.images_max)),
        runtime_handlers: render_handlers(&runtime.handlers),
        features: Some(NodeFeatures {
            supplemental_groups_policy: Some(runtime.supplemental_groups_policy),
        }),
        declared_features: Some(DECLARED_FEATURES.map(str::to_owned).into()),
        ..old.clone()
    };
    (status, events)
}

/// The largest images first, names sorted with digests before tags as upstream lists them.
fn render_images(images: &[Image], most: usize) -> Vec<ContainerImage> {
    let mut out: Vec<ContainerImage> = images
        .iter()
        .filter(|i| !i.repo_tags.is_empty() || !i.repo_digests.is_empty())
        .map(|image| {
            let names: Vec<String> = image
                .repo_digests
                .iter()
                .chain(&image.repo_tags)
                .take(5)
                .cloned()
                .collect();
            ContainerImage {
                names: Some(names),
                size_bytes: i64::try_from(image.size).ok(),
            }
        })
        .collect();
    out.sort_by(|a, b| {
        b.size_bytes
            .cmp(&a.size_bytes)
            .then_with(|| a.names.cmp(&b.names))
    });
    out.truncate(most);
    out
}

fn render_handlers(handlers: &[RuntimeHandler]) -> Option<Vec<NodeRuntimeHandler>> {
    let mut out: Vec<NodeRuntimeHandler> = handlers
        .iter()
        .map(|h| NodeRuntimeHandler {
            name: Some(h.name.clone()),
            features: h.features.as_ref().map(|f| NodeRuntimeHandlerFeatures {
                recursive_read_only_mounts: Some(f.recursive_read_only_mounts),
                user_namespaces: Some(f.user_namespaces),
            }),
        })
        .collect();
    out.sort_by(|a, b| a.name.cmp(&b.name));
    (!out.is_empty()).then_some(out)
}

/// Whether two statuses differ in more than heartbeat times.
pub fn differs(a: &NodeStatus, b: &NodeStatus) -> bool {
    let timeless = |status: &NodeStatus| {
        let mut status = status.clone();
        for condition in status.conditions.iter_mut().flatten() {
            condition.last_heartbeat_time = None;
        }
        status
    };
    timeless(a) != timeless(b)
}

/// The object's reference in events: the kubelet uses the node's name as its uid.
pub fn reference(name: &str) -> ObjectReference {
    ObjectReference {
        kind: Some("Node".into()),
        name: Some(name.into()),
        uid: Some(name.into()),
        ..ObjectReference::default()
    }
}

/// The subject of a node's event. Until the Node is known, its name stands in for its uid.
pub(crate) fn event_subject(name: &str, node: Option<&Node>) -> ObjectReference {
    let mut subject = reference(name);
    subject.uid = node.and_then(|node| node.metadata.uid.clone()).or(subject.uid);
    subject
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ephemeral_storage_is_decimal() {
        let mut facts = Facts {
            isolates_storage: true,
            ..Facts::default()
        };
        facts.fs.bytes = 1 << 30;
        assert_eq!(capacity(&facts)["ephemeral-storage"].0, "1073741824");
    }

    #[test]
    fn only_changed_platform_labels_are_restored() {
        let mut facts = Facts::default();
        facts.machine.architecture = "arm64";
        let mut node = initial(&facts);
        assert!(missing_platform_labels(&node, &facts).is_empty());
        node.metadata.labels = Some([("kubernetes.io/os".into(), "other".into())].into());
        assert_eq!(
            serde_json::json!(missing_platform_labels(&node, &facts)),
            serde_json::json!({"kubernetes.io/os": "linux", "kubernetes.io/arch": "arm64"})
        );
    }

    #[test]
    fn events_carry_the_uid_of_a_known_node() {
        let mut node = Node::default();
        node.metadata.uid = Some("uid".into());
        assert_eq!(event_subject("name", Some(&node)).uid.unwrap(), "uid");
        assert_eq!(event_subject("name", None).uid.unwrap(), "name");
    }

    #[test]
    fn huge_page_pools_are_allocatable_and_reduce_memory() {
        let machine = Machine {
            memory_bytes: 8 << 20,
            huge_pages: [(2 << 20, 6 << 20)].into(),
            ..Machine::default()
        };
        let found = allocatable(&Facts {
            machine,
            ..Facts::default()
        });
        assert_eq!([&found["hugepages-2Mi"].0, &found["memory"].0], ["6Mi", "2048Ki"]);
    }

    #[test]
    fn registration_removes_the_address_of_an_earlier_node_ip_flag() {
        let mut facts = Facts::default();
        let patched = |facts: &Facts| registration_patch(facts)["metadata"]["annotations"].clone();
        assert_eq!(patched(&facts), serde_json::json!({PROVIDED_NODE_IP: null}));
        facts
            .annotations
            .insert(PROVIDED_NODE_IP.into(), "192.0.2.1".into());
        assert_eq!(patched(&facts)[PROVIDED_NODE_IP], "192.0.2.1");
    }
}
