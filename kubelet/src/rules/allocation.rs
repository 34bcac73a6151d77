//! Decides which resources a pod is allocated during an in-place resize. Pure.
//!
//! Workers see only the allocated resources. A resize that does not fit is reported as `PodResizePending`.

use crate::quantity;
use crate::rules::pod;
use crate::rules::runtime::resources;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_machinery::quantity::Quantity as Amount;
use std::collections::BTreeMap;

/// What can be resized.
const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// Why a resize is not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// `Infeasible`, or `Deferred` when other pods only have to go first.
    pub reason: &'static str,
    pub message: String,
}

/// Whether two definitions of a container ask for different amounts of a resource.
pub fn differs_in(a: &ResourceRequirements, b: &ResourceRequirements, resource: &str) -> bool {
    let milli = |list| quantity::get(list, resource).map(quantity::milli);
    milli(&a.requests) != milli(&b.requests) || milli(&a.limits) != milli(&b.limits)
}

/// Whether two resource definitions differ in anything resizable.
pub fn resources_differ(a: &Option<ResourceRequirements>, b: &Option<ResourceRequirements>) -> bool {
    let (a, b) = (a.clone().unwrap_or_default(), b.clone().unwrap_or_default());
    RESIZABLE.iter().any(|resource| differs_in(&a, &b, resource))
}

/// Whether a new version of a pod asks for a resize.
pub fn is_resize(given: &Pod, new: &Pod) -> bool {
    let before: BTreeMap<&str, &Container> = pod::workload_containers(given)
        .map(|c| (c.name.as_str(), c))
        .collect();
    pod::workload_containers(new).any(|c| {
        before
            .get(c.name.as_str())
            .is_some_and(|old| resources_differ(&old.resources, &c.resources))
    }) || resources_differ(&pod::spec(given).resources, &pod::spec(new).resources)
}

/// Whether the pod's status shows a resize that is accepted and not yet applied.
pub(crate) fn is_in_progress(pod: &Pod) -> bool {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "PodResizeInProgress")
}

/// The new version with the resources that were given before.
pub fn keep(given: &Pod, new: &Pod) -> Pod {
    let before: BTreeMap<&str, &Container> = pod::workload_containers(given)
        .map(|c| (c.name.as_str(), c))
        .collect();
    replace(new, pod::spec(given).resources.clone(), |c| {
        Some(before.get(c.name.as_str())?.resources.clone().unwrap_or_default())
    })
}

/// The pod with the resources that its status reports, which an earlier kubelet allocated.
pub fn remembered(pod: &Pod) -> Pod {
    with_reported(pod, remembered_pod_level(pod), pod.status.as_ref())
}

/// The status holds totals. Those of the resources that the spec sets for the whole pod are its own plus the overhead.
fn remembered_pod_level(pod: &Pod) -> Option<ResourceRequirements> {
    let mut own = pod::spec(pod).resources.clone()?;
    let Some(reported) = pod.status.as_ref().and_then(|status| status.resources.as_ref()) else {
        return Some(own);
    };
    for (own, totals) in [
        (&mut own.requests, &reported.requests),
        (&mut own.limits, &reported.limits),
    ] {
        let Some(own) = own else { continue };
        own.retain(|name, wanted| {
            if !RESIZABLE.contains(&name.as_str()) {
                return true;
            }
            let [total, overhead] = [totals, &pod::spec(pod).overhead].map(|list| {
                quantity::get(list, name).map_or(Amount::ZERO, |it| Amount::parse_or_zero(&it.0))
            });
            if total <= overhead {
                return quantity::milli(wanted) == 0;
            }
            *wanted = Quantity(total.sub(&overhead).to_string());
            true
        });
    }
    Some(own)
}

/// The pod with these pod-level resources, and with those of its containers that `status` reports.
pub(crate) fn with_reported(
    pod: &Pod,
    pod_level: Option<ResourceRequirements>,
    status: Option<&PodStatus>,
) -> Pod {
    let statuses = status.into_iter().flat_map(|status| {
        let lists = [&status.init_container_statuses, &status.container_statuses];
        lists.into_iter().flatten().flatten()
    });
    let statuses: BTreeMap<&str, &ContainerStatus> = statuses.map(|s| (s.name.as_str(), s)).collect();
    replace(pod, pod_level, |c| {
        statuses.get(c.name.as_str())?.resources.clone()
    })
}

fn replace(
    pod: &Pod,
    pod_level: Option<ResourceRequirements>,
    resources: impl Fn(&Container) -> Option<ResourceRequirements>,
) -> Pod {
    let mut out = pod.clone();
    if let Some(spec) = &mut out.spec {
        spec.resources = pod_level;
        for container in spec
            .init_containers
            .iter_mut()
            .flatten()
            .chain(&mut spec.containers)
        {
            if let Some(resources) = resources(container) {
                container.resources = Some(resources);
            }
        }
    }
    out
}

/// Checks that the requested resources fit beside the other pods' allocations.
pub fn check(
    given: &Pod,
    new: &Pod,
    others: &[&Pod],
    allocatable: &BTreeMap<String, Quantity>,
) -> Result<(), Pending> {
    for resource in RESIZABLE {
        let asked = |pod| resources::pod_request_milli(pod, resource);
        let Some(capacity) = allocatable.get(resource).map(quantity::milli) else {
            continue;
        };
        let wanted = asked(new);
        // CPU is counted in thousandths, memory in bytes.
        let unit = if resource == "cpu" { 1 } else { 1000 };
        if wanted > capacity {
            return Err(Pending {
                reason: "Infeasible",
                message: format!(
                    "Node didn't have enough capacity: {resource}, requested: {}, capacity: {}",
                    wanted / unit,
                    capacity / unit
                ),
            });
        }
        let used = others.iter().map(|pod| asked(pod)).fold(0, i64::saturating_add);
        if wanted > asked(given) && wanted > capacity - used {
            return Err(Pending {
                reason: "Deferred",
                message: format!(
                    "Node didn't have enough resource: {resource}, requested: {}, used: {}, capacity: {}",
                    wanted / unit,
                    used / unit,
                    capacity / unit
                ),
            });
        }
    }
    Ok(())
}

/// Whether `resizePolicy` requires a restart for this resize.
pub fn needs_restart(container: &Container, applied: &ResourceRequirements) -> bool {
    let wanted = container.resources.clone().unwrap_or_default();
    let mut policies = container.resize_policy.iter().flatten();
    policies.any(|policy| {
        policy.restart_policy == "RestartContainer" && differs_in(applied, &wanted, &policy.resource_name)
    })
}

/// Whether `resizePolicy` requires a restart because a limit that the container inherits from its pod has changed.
/// `started_with` are the pod-level resources at the container's start.
pub(crate) fn needs_restart_for_pod(
    pod: &Pod,
    container: &Container,
    started_with: Option<&ResourceRequirements>,
) -> bool {
    let limit = |level: Option<&ResourceRequirements>, resource: &str| {
        level
            .and_then(|level| quantity::get(&level.limits, resource))
            .map_or(0, quantity::milli)
    };
    container.resize_policy.iter().flatten().any(|policy| {
        let resource = policy.resource_name.as_str();
        policy.restart_policy == "RestartContainer"
            && limit(container.resources.as_ref(), resource) == 0
            && limit(started_with, resource) != limit(pod::spec(pod).resources.as_ref(), resource)
    })
}

/// Whether a running container still has other resources than its definition.
pub fn is_outdated(container: &Container, applied: &ResourceRequirements) -> bool {
    let wanted = container.resources.clone().unwrap_or_default();
    RESIZABLE
        .iter()
        .any(|resource| differs_in(applied, &wanted, resource))
}

/// What a resize changes in the containers: the operation, `requests` or `limits`, and the resource.
pub(crate) fn changes(old: &Pod, new: &Pod) -> Vec<[&'static str; 3]> {
    let mut changes = Vec::new();
    for (old, new) in pod::workload_containers(old).zip(pod::workload_containers(new)) {
        for (requirement, resource) in [
            ("requests", "cpu"),
            ("requests", "memory"),
            ("limits", "cpu"),
            ("limits", "memory"),
        ] {
            let amount = |container: &Container| {
                let all = container.resources.as_ref()?;
                let list = if requirement == "limits" {
                    &all.limits
                } else {
                    &all.requests
                };
                crate::quantity::get(list, resource).map(crate::quantity::milli)
            };
            let operation = match (amount(old), amount(new)) {
                (old, new) if old == new => continue,
                (None, _) => "add",
                (_, None) => "remove",
                (old, new) if old < new => "increase",
                _ => "decrease",
            };
            changes.push([operation, requirement, resource]);
        }
    }
    changes
}

/// Orders deferred resizes, the lowest first: those that ask for no more, then by priority, then by QoS class.
pub(crate) fn precedence(given: &Pod, new: &Pod) -> impl Ord + use<> {
    let grows = RESIZABLE.iter().any(|resource| {
        resources::pod_request_milli(new, resource) > resources::pod_request_milli(given, resource)
    });
    (
        grows,
        std::cmp::Reverse((pod::spec(new).priority.unwrap_or(0), resources::qos(new))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(cpu: &str, memory: &str) -> Pod {
        let resources = json!({"requests": {"cpu": cpu, "memory": memory}});
        serde_json::from_value(json!({"spec": {"containers": [{"name": "c", "resources": resources}]}}))
            .unwrap()
    }

    #[test]
    fn a_resize_needs_room() {
        let allocatable =
            [("cpu", "2"), ("memory", "1Gi")].map(|(name, q)| (name.to_owned(), Quantity(q.into())));
        let (given, other) = (pod("1", "1Mi"), pod("500m", "1Mi"));
        let tried = |cpu, memory| check(&given, &pod(cpu, memory), &[&other], &allocatable.clone().into());
        assert_eq!(tried("1500m", "2Mi"), Ok(()));
        let pending = tried("1501m", "1Mi").unwrap_err();
        let message = "Node didn't have enough resource: cpu, requested: 1501, used: 500, capacity: 2000";
        assert_eq!((pending.reason, pending.message.as_str()), ("Deferred", message));
        let pending = tried("1", "2Gi").unwrap_err();
        let message = "Node didn't have enough capacity: memory, requested: 2147483648, capacity: 1073741824";
        assert_eq!(
            (pending.reason, pending.message.as_str()),
            ("Infeasible", message)
        );
        // A decrease is never deferred.
        let full = pod("2", "1Mi");
        assert_eq!(
            check(&given, &pod("900m", "1Mi"), &[&full], &allocatable.into()),
            Ok(())
        );
    }

    #[test]
    fn equal_amounts_are_no_resize() {
        assert!(!is_resize(&pod("1", "1Gi"), &pod("1000m", "1024Mi")));
        assert!(is_resize(&pod("1", "1Gi"), &pod("1", "1025Mi")));
        let kept = keep(&pod("1", "1Gi"), &pod("2", "2Gi"));
        assert!(!is_resize(&pod("1", "1Gi"), &kept));
    }

    #[test]
    fn a_restarted_kubelet_knows_what_was_given() {
        let mut asked = pod("2", "1Gi");
        assert_eq!(remembered(&asked), asked);
        let status = json!({"containerStatuses": [{
            "name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "resources": {"requests": {"cpu": "1", "memory": "1Gi"}},
        }]});
        asked.status = Some(serde_json::from_value(status).unwrap());
        assert!(!is_resize(&remembered(&asked), &pod("1", "1Gi")));
    }

    #[test]
    fn only_what_changed_decides_on_a_restart() {
        let mut container = pod("2", "1Gi").spec.unwrap().containers.remove(0);
        let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        container.resize_policy = serde_json::from_value(policy).unwrap();
        let applied = |cpu, memory| {
            pod(cpu, memory)
                .spec
                .unwrap()
                .containers
                .remove(0)
                .resources
                .unwrap()
        };
        let (more_cpu, more_memory) = (applied("1", "1Gi"), applied("2", "1Mi"));
        assert!(is_outdated(&container, &more_cpu) && !needs_restart(&container, &more_cpu));
        assert!(is_outdated(&container, &more_memory) && needs_restart(&container, &more_memory));
        assert!(!is_outdated(&container, &applied("2", "1Gi")));
    }

    #[test]
    fn deferred_resizes_go_by_growth_priority_and_class() {
        let with = |cpu: &str, priority: i32, is_guaranteed: bool| -> Pod {
            let amounts = serde_json::json!({"cpu": cpu, "memory": "1Gi"});
            let resources =
                serde_json::json!({"requests": amounts, "limits": is_guaranteed.then_some(&amounts)});
            let spec = serde_json::json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
            serde_json::from_value(serde_json::json!({"spec": spec})).unwrap()
        };
        let in_order = [
            with("1", -5, false),
            with("3", 9, false),
            with("3", 0, true),
            with("3", 0, false),
        ];
        let keys = in_order.map(|new| precedence(&with("2", 0, false), &new));
        assert!(keys.is_sorted_by(|first, second| first < second));
    }

    #[test]
    fn growth_is_that_of_the_whole_pod() {
        let with = |whole: Option<&str>, cpus: [&str; 2]| -> Pod {
            let requests = |cpu| json!({"requests": {"cpu": cpu}});
            let containers = cpus.map(|cpu| json!({"resources": requests(cpu)}));
            let spec = json!({"resources": whole.map(requests), "containers": containers});
            serde_json::from_value(json!({"spec": spec})).unwrap()
        };
        let grows = |given: Pod, new: Pod| precedence(&given, &new) > precedence(&given, &given);
        assert!(grows(with(Some("4"), ["1", "1"]), with(Some("5"), ["1", "1"])));
        assert!(!grows(with(Some("4"), ["1", "1"]), with(Some("4"), ["2", "1"])));
        assert!(!grows(with(None, ["1", "2"]), with(None, ["2", "1"])));
    }

    #[test]
    fn an_inherited_limit_follows_the_resize_policy() {
        let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        let containers = json!([
            {"name": "inherits", "resizePolicy": policy},
            {"name": "own", "resizePolicy": policy, "resources": {"limits": {"memory": "1Mi"}}},
            {"name": "in-place"},
        ]);
        let limits = |cpu: &str, memory: &str| json!({"limits": {"cpu": cpu, "memory": memory}});
        let spec = json!({"resources": limits("1", "1Gi"), "containers": containers});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        let restarts = |cpu: &str, memory: &str| -> Vec<bool> {
            let before: ResourceRequirements = serde_json::from_value(limits(cpu, memory)).unwrap();
            let all = pod::containers(&pod).iter();
            all.map(|one| needs_restart_for_pod(&pod, one, Some(&before)))
                .collect()
        };
        assert_eq!(restarts("1", "2Gi"), [true, false, false]);
        assert_eq!(restarts("2", "1Gi"), [false; 3]);
    }
}
