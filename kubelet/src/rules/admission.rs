//! Decides whether the node accepts a pod that was bound to it. Pure; reasons and messages are upstream's.

use crate::rules::eviction::pressure::Conditions;
use crate::rules::eviction::rank;
use crate::rules::runtime::resources::{self, Qos};
use crate::rules::{pod, sysctls};
use k8s_openapi::api::core::v1::{AppArmorProfile, ContainerPort, Pod, Taint};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_rules::{node_affinity, taints};
use std::collections::{BTreeMap, BTreeSet};

/// Why a pod is refused: `status.reason` and `status.message`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub reason: String,
    pub message: String,
}

/// The node as admission sees it.
pub struct NodeView<'a> {
    pub name: &'a str,
    pub taints: &'a [Taint],
    /// Whether the runtime implements `supplementalGroupsPolicy`.
    pub supplemental_groups_policy: bool,
    pub labels: &'a BTreeMap<String, String>,
    pub allocatable: &'a BTreeMap<String, Quantity>,
    pub max_pods: usize,
    pub pressure: Conditions,
    /// Patterns of kernel settings that are allowed beside the safe ones.
    pub unsafe_sysctls: &'a [String],
}

/// Checks `pod` against the pods already here.
pub fn check(pod: &Pod, others: &[&Pod], node: &NodeView<'_>) -> Result<(), Refusal> {
    if let Some(refusal) = pressed(pod, node.pressure) {
        return Err(refusal);
    }
    if let Some(message) = sysctls::forbidden(pod, node.unsafe_sysctls) {
        return Err(Refusal {
            reason: "SysctlForbidden".into(),
            message,
        });
    }
    check_platform(pod, node)?;
    check_resources(pod, others, node)?;
    check_node(pod, node.name, Some(node.labels), node.taints)?;
    let taken: Vec<_> = others.iter().flat_map(|p| host_ports(p)).collect();
    if first_conflict(&host_ports(pod), &taken).is_some() {
        return Err(predicate(
            "NodePorts",
            "node(s) didn't have free ports for the requested pod ports",
        ));
    }
    Ok(())
}

/// Checks the pod against the labels and taints of the Node object.
pub(crate) fn check_node(
    pod: &Pod,
    name: &str,
    labels: Option<&BTreeMap<String, String>>,
    node_taints: &[Taint],
) -> Result<(), Refusal> {
    if !node_affinity::matches_labels(pod::spec(pod), name, labels) {
        return Err(predicate(
            "NodeAffinity",
            "node(s) didn't match Pod's node affinity/selector",
        ));
    }
    let mut evicting = node_taints
        .iter()
        .filter(|taint| taint.effect == taints::NO_EXECUTE);
    if !pod::is_static(pod) && evicting.any(|taint| !tolerates(pod, taint)) {
        return Err(predicate(
            "TaintToleration",
            "node(s) had taints that the pod didn't tolerate",
        ));
    }
    Ok(())
}

/// Whether upstream finds this refusal before it places the pod's CPUs, memory and devices.
pub(crate) fn precedes_placement(refusal: &Refusal) -> bool {
    matches!(refusal.reason.as_str(), "Evicted" | "SysctlForbidden")
}

fn check_platform(pod: &Pod, node: &NodeView<'_>) -> Result<(), Refusal> {
    let refuse = |reason: &str, message: &str| {
        Err(Refusal {
            reason: reason.into(),
            message: message.into(),
        })
    };
    let spec = pod::spec(pod);
    let os_label = pod
        .metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get("kubernetes.io/os"));
    if os_label.is_some_and(|os| os != "linux") {
        return refuse(
            "PodOSSelectorNodeLabelDoesNotMatch",
            "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label",
        );
    }
    if spec.os.as_ref().is_some_and(|os| os.name != "linux") {
        return refuse(
            "PodOSNotSupported",
            "Failed to admit pod as the OS field doesn't match node OS",
        );
    }
    let policy = spec
        .security_context
        .as_ref()
        .and_then(|context| context.supplemental_groups_policy.as_deref());
    if policy == Some("Strict") && !node.supplemental_groups_policy {
        return refuse(
            "SupplementalGroupsPolicyNotSupported",
            "SupplementalGroupsPolicy=Strict is not supported in this node",
        );
    }
    Ok(())
}

/// Refuses a pod that asks for an AppArmor profile on a host that cannot enforce it.
pub(crate) fn check_apparmor(pod: &Pod, is_enabled: impl FnOnce() -> bool) -> Result<(), Refusal> {
    let confines =
        |profile: &Option<AppArmorProfile>| profile.iter().any(|profile| profile.type_ != "Unconfined");
    let mut of_pod = pod::spec(pod).security_context.iter();
    let is_required = of_pod.any(|context| confines(&context.app_armor_profile))
        || pod::members(pod).any(|member| {
            let context = member.container.security_context.as_ref();
            context.is_some_and(|context| confines(&context.app_armor_profile))
        });
    if !is_required || is_enabled() {
        return Ok(());
    }
    Err(Refusal {
        reason: "AppArmor".into(),
        message: "Cannot enforce AppArmor: AppArmor is not enabled on the host".into(),
    })
}

/// Takes the numbers of devices from their plugins, because the Node shows none for a moment after a restart.
/// A plugin that has yet to list its devices sets no limit, so that its pods wait instead of being rejected.
pub(crate) fn count_devices(
    allocatable: &mut BTreeMap<String, Quantity>,
    plugins: BTreeMap<String, (usize, usize)>,
) {
    for (name, (total, _)) in plugins {
        match total {
            0 => allocatable.remove(&name),
            _ => allocatable.insert(name, Quantity(total.to_string())),
        };
    }
}

/// Checks that the pod's requests fit. Extended resources that the node does not have are cluster-level ones and pass.
pub fn check_resources(pod: &Pod, others: &[&Pod], node: &NodeView<'_>) -> Result<(), Refusal> {
    let Some(first) = shortages(pod, others, node).into_iter().next() else {
        return Ok(());
    };
    let unit = if first.resource == "cpu" { 1 } else { 1000 };
    Err(out_of(
        &first.resource,
        first.wanted / unit,
        first.used / unit,
        first.capacity / unit,
    ))
}

/// A resource of which the node has too little left for a pod. Amounts are in thousandths.
pub(super) struct Shortage {
    pub resource: String,
    wanted: i64,
    used: i64,
    capacity: i64,
}

impl Shortage {
    pub(super) fn missing(&self) -> i64 {
        self.used
            .saturating_sub(self.capacity)
            .saturating_add(self.wanted)
    }
}

pub(super) fn shortages(pod: &Pod, others: &[&Pod], node: &NodeView<'_>) -> Vec<Shortage> {
    let shortage = |resource: String| {
        let capacity = match node.allocatable.get(&resource) {
            _ if resource == "pods" => i64::try_from(node.max_pods)
                .unwrap_or(i64::MAX)
                .saturating_mul(1000),
            Some(amount) => crate::quantity::milli(amount),
            None => resource.starts_with("hugepages-").then_some(0)?,
        };
        let used = others.iter().map(|other| taken_milli(other, &resource));
        let shortage = Shortage {
            wanted: taken_milli(pod, &resource),
            used: used.fold(0, i64::saturating_add),
            capacity,
            resource,
        };
        (shortage.wanted > 0 && shortage.missing() > 0).then_some(shortage)
    };
    let requested = resources::totals(pod).requests().into_keys();
    std::iter::once("pods".to_owned())
        .chain(requested)
        .filter_map(shortage)
        .collect()
}

/// What a pod takes of one of the node's resources, in thousandths.
pub(super) fn taken_milli(pod: &Pod, resource: &str) -> i64 {
    match resource {
        "pods" => 1000,
        _ if pod::is_backed_by_claim(pod, resource) => 0,
        _ => resources::pod_request_milli(pod, resource),
    }
}

/// Under pressure only critical pods are admitted. Memory pressure alone rejects only best-effort pods.
fn pressed(pod: &Pod, pressure: Conditions) -> Option<Refusal> {
    let conditions = [
        (pressure.memory, "MemoryPressure"),
        (pressure.disk, "DiskPressure"),
        (pressure.pids, "PIDPressure"),
    ];
    let conditions = conditions.iter().filter(|(on, _)| *on).map(|(_, name)| *name);
    let names: Vec<&str> = conditions.collect();
    let memory_alone = names == ["MemoryPressure"];
    let fits = resources::qos(pod) != Qos::BestEffort
        || tolerates(
            pod,
            &taints::taint(taints::MEMORY_PRESSURE, taints::NO_SCHEDULE, None),
        );
    if names.is_empty() || !rank::may_go(pod) || (memory_alone && fits) {
        return None;
    }
    Some(Refusal {
        reason: "Evicted".into(),
        message: format!("The node had condition: [{}]. ", names.join(" ")),
    })
}

fn tolerates(pod: &Pod, taint: &Taint) -> bool {
    taints::tolerated(pod::spec(pod).tolerations.as_deref().unwrap_or_default(), taint)
}

fn out_of(resource: &str, requested: i64, used: i64, capacity: i64) -> Refusal {
    Refusal {
        reason: format!("OutOf{resource}"),
        message: format!(
            "Node didn't have enough resource: {resource}, requested: {requested}, used: {used}, capacity: {capacity}"
        ),
    }
}

fn predicate(name: &str, why: &str) -> Refusal {
    Refusal {
        reason: name.into(),
        message: format!("Predicate {name} failed: {why}"),
    }
}

/// Address, protocol, port.
pub(crate) type HostPort = (String, String, i32);

pub(crate) fn host_ports(pod: &Pod) -> Vec<HostPort> {
    let sidecars = pod::init_containers(pod).iter().filter(|c| pod::is_sidecar(c));
    let ports = pod::containers(pod)
        .iter()
        .chain(sidecars)
        .flat_map(|c| c.ports.iter().flatten());
    ports.filter_map(host_port).collect()
}

pub(crate) fn host_port(port: &ContainerPort) -> Option<HostPort> {
    let number = port.host_port.filter(|number| *number > 0)?;
    let ip = port
        .host_ip
        .as_deref()
        .filter(|ip| !ip.is_empty())
        .unwrap_or("0.0.0.0");
    Some((
        ip.into(),
        port.protocol.as_deref().unwrap_or("TCP").into(),
        number,
    ))
}

/// The first of the wanted ports that overlaps with a taken one.
pub(crate) fn first_conflict<'a>(wanted: &'a [HostPort], taken: &[HostPort]) -> Option<&'a HostPort> {
    const ANY: [&str; 2] = ["0.0.0.0", "::"];
    let mut addresses = BTreeMap::<(&str, i32), BTreeSet<&str>>::new();
    for (ip, protocol, number) in taken {
        addresses.entry((protocol, *number)).or_default().insert(ip);
    }
    wanted.iter().find(|(ip, protocol, number)| {
        addresses.get(&(protocol.as_str(), *number)).is_some_and(|held| {
            held.contains(ip.as_str()) || ANY.iter().any(|any| ip.as_str() == *any || held.contains(any))
        })
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use serde_json::json;

    fn pod(port: i32, ip: &str, cpu: &str) -> Pod {
        serde_json::from_value(
            json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}},
            "ports": [{"containerPort": 80, "hostPort": port, "hostIP": ip}]}]}}),
        )
        .unwrap()
    }

    #[test]
    fn refusals() {
        let allocatable = BTreeMap::from([("cpu".to_owned(), Quantity("2".into()))]);
        let node = NodeView {
            max_pods: 2,
            ..node(&allocatable)
        };
        let first = pod(80, "", "1");
        assert_eq!(check(&first, &[], &node), Ok(()));
        assert_eq!(check(&pod(81, "", "1"), &[&first], &node), Ok(()));
        let clash = check(&pod(80, "10.0.0.1", "1"), &[&first], &node).unwrap_err();
        assert_eq!(clash.reason, "NodePorts");
        assert_eq!(
            check(&pod(81, "", "1500m"), &[&first], &node).unwrap_err(),
            Refusal {
                reason: "OutOfcpu".into(),
                message: "Node didn't have enough resource: cpu, requested: 1500, used: 1000, capacity: 2000"
                    .into(),
            }
        );
        assert_eq!(
            check(&first, &[&first, &first], &node).unwrap_err().reason,
            "OutOfpods"
        );
    }

    #[test]
    fn a_node_under_pressure_takes_few() {
        let (memory, disk) = (
            Conditions {
                memory: true,
                ..Conditions::default()
            },
            Conditions {
                memory: true,
                disk: true,
                ..Conditions::default()
            },
        );
        let best_effort = |extra: serde_json::Value| -> Pod {
            let mut pod = json!({"spec": {"containers": [{"name": "c"}]}});
            pod["spec"]
                .as_object_mut()
                .unwrap()
                .extend(extra.as_object().unwrap().clone());
            serde_json::from_value(pod).unwrap()
        };
        let plain = best_effort(json!({}));
        let tolerant = best_effort(
            json!({"tolerations": [{"key": "node.kubernetes.io/memory-pressure", "operator": "Exists"}]}),
        );
        let critical = best_effort(json!({"priority": 2_000_000_000}));
        let asking = pod(80, "", "1");
        let taken =
            |pressure| [&plain, &tolerant, &asking, &critical].map(|pod| pressed(pod, pressure).is_none());
        assert_eq!(taken(Conditions::default()), [true; 4]);
        assert_eq!(taken(memory), [false, true, true, true]);
        assert_eq!(taken(disk), [false, false, false, true]);
        let message = pressed(&plain, disk).unwrap().message;
        assert_eq!(message, "The node had condition: [MemoryPressure DiskPressure]. ");
    }

    pub(crate) fn node(allocatable: &BTreeMap<String, Quantity>) -> NodeView<'_> {
        static LABELS: BTreeMap<String, String> = BTreeMap::new();
        NodeView {
            name: "node",
            taints: &[],
            supplemental_groups_policy: false,
            labels: &LABELS,
            allocatable,
            max_pods: 10,
            pressure: Conditions::default(),
            unsafe_sysctls: &[],
        }
    }

    #[test]
    fn rejects_pods_that_do_not_belong_on_the_node() {
        let allocatable = BTreeMap::from([("example.com/gpu".to_owned(), Quantity("1".into()))]);
        let node = NodeView {
            taints: &[taints::taint("k", taints::NO_EXECUTE, None)],
            ..node(&allocatable)
        };
        let terms =
            json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "a", "operator": "Exists"}]}]});
        let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}});
        for (spec, reason) in [
            (json!({"os": {"name": "windows"}}), Some("PodOSNotSupported")),
            (
                json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}}),
                Some("SupplementalGroupsPolicyNotSupported"),
            ),
            (
                json!({"containers": [{"resources": {"requests": {"example.com/gpu": "2"}}}]}),
                Some("OutOfexample.com/gpu"),
            ),
            (json!({"affinity": affinity}), Some("NodeAffinity")),
            (json!({}), Some("TaintToleration")),
            (json!({"tolerations": [{"operator": "Exists"}]}), None),
        ] {
            let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            assert_eq!(
                check(&pod, &[], &node)
                    .err()
                    .map(|refusal| refusal.reason)
                    .as_deref(),
                reason
            );
        }
    }

    #[test]
    fn apparmor_profile_needs_a_host_with_apparmor() {
        for (profile, is_enabled, is_admitted) in [
            ("RuntimeDefault", false, false),
            ("Localhost", true, true),
            ("Unconfined", false, true),
        ] {
            let confined = json!({"securityContext": {"appArmorProfile": {"type": profile}}});
            for spec in [json!({"initContainers": [confined]}), confined] {
                let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
                assert_eq!(check_apparmor(&pod, || is_enabled).is_ok(), is_admitted, "{spec}");
            }
        }
    }

    #[test]
    fn plugins_device_count_overrides_the_nodes() {
        let container = json!({"name": "c", "resources": {"requests": {"example.com/gpu": "2"}}});
        let pod: Pod = serde_json::from_value(json!({"spec": {"containers": [container]}})).unwrap();
        for (on_node, of_plugin, is_admitted) in [("0", 2, true), ("0", 0, true), ("2", 1, false)] {
            let name = "example.com/gpu".to_owned();
            let mut allocatable = BTreeMap::from([(name.clone(), Quantity(on_node.into()))]);
            count_devices(&mut allocatable, [(name, (of_plugin, of_plugin))].into());
            let outcome = check_resources(&pod, &[], &node(&allocatable));
            assert_eq!(outcome.is_ok(), is_admitted, "{on_node} {of_plugin}");
        }
    }

    #[test]
    fn extended_resource_from_a_claim_needs_none_of_the_nodes() {
        let asking = |status: serde_json::Value| -> Pod {
            let container = json!({"name": "c", "resources": {"requests": {"example.com/gpu": "1"}}});
            serde_json::from_value(json!({"spec": {"containers": [container]}, "status": status})).unwrap()
        };
        let mapping = json!({"containerName": "c", "resourceName": "example.com/gpu", "requestName": "r"});
        let claimed = asking(json!({"extendedResourceClaimStatus": {"requestMappings": [mapping]}}));
        let plain = asking(json!({}));
        let allocatable = BTreeMap::from([("example.com/gpu".to_owned(), Quantity("1".into()))]);
        let fits = |pod, other| check_resources(pod, &[other], &node(&allocatable)).is_ok();
        assert_eq!(
            [
                fits(&claimed, &plain),
                fits(&plain, &claimed),
                fits(&plain, &plain)
            ],
            [true, true, false]
        );
    }
}
