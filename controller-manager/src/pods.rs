//! Pod state predicates, and the order in which pods are deleted on scale-down.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Pod, PodCondition, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use keelson_client::Informer;
use keelson_controller::{Action, Goal, Verb};

use crate::owner;
use crate::pod_cache::{CachedPod, Condition, ContainerSummary};

/// The annotation that ranks pods for scale-down: a lower cost is deleted first.
pub const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The phase, empty when none is set.
pub fn phase(pod: &CachedPod) -> &str {
    &pod.status.phase
}

/// Succeeded or Failed.
pub fn is_finished(pod: &CachedPod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Neither finished nor being deleted.
pub fn is_active(pod: &CachedPod) -> bool {
    !is_finished(pod) && pod.identity.deletion_timestamp.is_none()
}

/// Being deleted and not finished yet.
pub fn is_terminating(pod: &CachedPod) -> bool {
    !is_finished(pod) && pod.identity.deletion_timestamp.is_some()
}

/// The statuses of its containers, then of its init containers.
pub fn container_statuses(pod: &CachedPod) -> impl Iterator<Item = &ContainerSummary> {
    pod.status.containers.iter().chain(&pod.status.init_containers)
}

/// Whether none of its containers runs or ever will, so that its volumes can be released.
pub fn is_over(pod: &CachedPod) -> bool {
    let may_run = pod
        .status
        .containers
        .iter()
        .any(|container| container.may_be_running);
    is_finished(pod) || (pod.identity.deletion_timestamp.is_some() && !may_run)
}

/// One of its conditions.
pub fn condition<'a>(pod: &'a CachedPod, type_: &str) -> Option<&'a Condition> {
    pod.conditions.iter().find(|condition| condition.type_ == type_)
}

/// Whether the Ready condition is True.
pub fn is_ready(pod: &CachedPod) -> bool {
    condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
}

/// Since when it is ready.
fn ready_since(pod: &CachedPod) -> Option<Timestamp> {
    let ready = condition(pod, "Ready").filter(|ready| ready.status == "True")?;
    Some(ready.last_transition_time.as_ref()?.0)
}

/// Ready for at least `min_ready_s` seconds.
pub fn is_available(pod: &CachedPod, min_ready_s: i32, now: Timestamp) -> bool {
    is_ready(pod) && available_in_s(pod, min_ready_s, now) == Some(0)
}

/// Seconds until a ready pod is available; `None` if it is not ready or has no transition time.
pub fn available_in_s(pod: &CachedPod, min_ready_s: i32, now: Timestamp) -> Option<i64> {
    if min_ready_s <= 0 {
        return is_ready(pod).then_some(0);
    }
    let since = ready_since(pod)?;
    let ready_for = now.as_second() - since.as_second();
    Some((i64::from(min_ready_s) - ready_for).max(0))
}

/// The node it is bound to; empty when none.
pub fn node_name(pod: &CachedPod) -> &str {
    &pod.node_name
}

/// Index function for the pods of a node.
pub fn by_node(pod: &CachedPod) -> Vec<String> {
    match node_name(pod) {
        "" => Vec::new(),
        node => vec![node.to_owned()],
    }
}

/// The highest restart count of its containers, and that of its sidecars.
fn restarts(pod: &CachedPod) -> (i32, i32) {
    let is_sidecar = |name: &str| {
        let mut containers = pod.spec.decode().init_containers.into_iter().flatten();
        containers.any(|c| c.name == name && c.restart_policy.as_deref() == Some("Always"))
    };
    // The spec is decoded only for the few pods with a restarted init container.
    let sidecars = (pod.status.init_containers.iter()).filter(|c| c.restart_count > 0 && is_sidecar(&c.name));
    (
        pod.status
            .containers
            .iter()
            .map(|c| c.restart_count)
            .max()
            .unwrap_or(0),
        sidecars.map(|c| c.restart_count).max().unwrap_or(0),
    )
}

fn deletion_cost(pod: &CachedPod) -> i32 {
    pod.annotation(DELETION_COST)
        .and_then(|v| v.parse().ok())
        .unwrap_or(0)
}

/// Orders pods so that those to be deleted first come first.
///
/// `on_same_node` counts related pods by node: pods on crowded nodes go first. Ages are compared by their logarithm,
/// and ties are broken by UID. Each pod has one sort key, because upstream's pairwise rules are not a total order.
pub fn sort_for_deletion(pods: &mut [Arc<CachedPod>], on_same_node: &HashMap<String, usize>, now: Timestamp) {
    let rank = |pod: &CachedPod| on_same_node.get(node_name(pod)).copied().unwrap_or(0);
    pods.sort_by_cached_key(|pod| {
        (
            !node_name(pod).is_empty(),
            phase_order(pod),
            is_ready(pod),
            deletion_cost(pod),
            Reverse(rank(pod)),
            age_magnitude(ready_since(pod), now),
            Reverse(restarts(pod)),
            age_magnitude(created(pod), now),
            pod.identity.uid.clone(),
        )
    });
}

/// Orders a Job's pods so that those that have done the least work come first.
pub(crate) fn sort_by_progress(pods: &mut [Arc<CachedPod>]) {
    let age = |since: Option<Timestamp>| since.map(Reverse);
    pods.sort_by_cached_key(|pod| {
        (
            !node_name(pod).is_empty(),
            phase_order(pod),
            is_ready(pod),
            age(ready_since(pod)),
            Reverse(restarts(pod)),
            age(created(pod)),
            pod.identity.uid.clone(),
        )
    });
}

fn created(pod: &CachedPod) -> Option<Timestamp> {
    pod.identity.creation_timestamp.as_ref().map(|t| t.0)
}

fn phase_order(pod: &CachedPod) -> u8 {
    match phase(pod) {
        "Running" => 2,
        "Unknown" => 1,
        _ => 0,
    }
}

/// The binary logarithm of the age.
fn age_magnitude(since: Option<Timestamp>, now: Timestamp) -> i64 {
    let age = since.map_or(0, |since| now.as_nanosecond() - since.as_nanosecond());
    if age > 0 { i64::from(age.ilog2()) } else { -1 }
}

/// A pod as a template describes it, with a generated name and one owner.
pub fn from_template(template: &PodTemplateSpec, namespace: &str, owner: OwnerReference) -> Pod {
    Pod {
        spec: template.spec.clone(),
        ..without_spec(template, namespace, owner)
    }
}

/// Like [`from_template`], without the spec, whose copy can take a hundred times the memory of its text.
pub(crate) fn without_spec(template: &PodTemplateSpec, namespace: &str, owner: OwnerReference) -> Pod {
    let meta = template.metadata.as_ref();
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", owner.name)),
            namespace: Some(namespace.to_owned()),
            labels: meta.and_then(|m| m.labels.clone()),
            annotations: meta.and_then(|m| m.annotations.clone()),
            finalizers: meta.and_then(|m| m.finalizers.clone()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: None,
        status: None,
    }
}

/// The goal of an owner of pods, which those that `is_useful` accepts serve.
pub(crate) fn goal(
    owner: ObjectReference,
    progress: Option<i64>,
    pods: &Informer<CachedPod>,
    is_useful: impl Fn(&CachedPod) -> bool,
) -> Option<Goal> {
    let owned = pods.by_index(owner::INDEX, owner.uid.as_ref()?);
    let useful = owned.iter().filter(|pod| is_useful(pod));
    let uids = useful.filter_map(|pod| pod.identity.uid.clone()).collect();
    Some(Goal::new(owner, "Pod", progress.unwrap_or(0), uids))
}

/// A copy of a pod's conditions.
pub fn conditions(pod: &CachedPod) -> Vec<PodCondition> {
    pod.conditions.iter().map(Condition::to_condition).collect()
}

/// Replaces the conditions of a cached pod, unless the stored pod has changed.
pub fn write_conditions(pod: &CachedPod, conditions: &[PodCondition]) -> Action {
    let patch = serde_json::json!({
        "metadata": {"resourceVersion": pod.identity.resource_version},
        "status": {"conditions": conditions},
    });
    Action::patch(Verb::MergePatch, pod, patch).to_subresource("status")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cached;
    use k8s_openapi::api::core::v1::{PodSpec, PodStatus};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn pod(name: &str, node: &str, phase: &str, ready_since_s: Option<i64>) -> Pod {
        Pod {
            metadata: ObjectMeta {
                name: Some(name.into()),
                uid: Some(name.into()),
                ..ObjectMeta::default()
            },
            spec: Some(PodSpec {
                node_name: (!node.is_empty()).then(|| node.to_owned()),
                ..PodSpec::default()
            }),
            status: Some(PodStatus {
                phase: Some(phase.into()),
                conditions: ready_since_s.map(|s| {
                    vec![PodCondition {
                        type_: "Ready".into(),
                        status: "True".into(),
                        last_transition_time: Some(Time(at(s))),
                        ..PodCondition::default()
                    }]
                }),
                ..PodStatus::default()
            }),
        }
    }

    #[test]
    fn deletion_order() {
        let mut costly = pod("costly", "n1", "Running", Some(0));
        costly.metadata.annotations = Some([(DELETION_COST.to_owned(), "10".to_owned())].into());
        let mut pods: Vec<_> = [
            costly,
            pod("old", "n1", "Running", Some(0)),
            pod("young", "n1", "Running", Some(990)),
            pod("crowded", "n2", "Running", Some(0)),
            pod("unready", "n1", "Running", None),
            pod("pending", "n1", "Pending", None),
            pod("unassigned", "", "Pending", None),
        ]
        .into_iter()
        .map(cached)
        .collect();
        let nodes = HashMap::from([("n1".to_owned(), 1), ("n2".to_owned(), 2)]);
        sort_for_deletion(&mut pods, &nodes, at(1000));
        let names: Vec<_> = pods.iter().map(|p| p.identity.name.clone().unwrap()).collect();
        assert_eq!(
            names,
            [
                "unassigned",
                "pending",
                "unready",
                "crowded",
                "young",
                "old",
                "costly"
            ]
        );
    }

    #[test]
    fn sidecar_restarts_break_a_tie() {
        let restarted = |name: &str, [main, sidecar, init]: [i32; 3]| {
            let status = |name, count| serde_json::json!({"name": name, "restartCount": count});
            cached(crate::testing::object(serde_json::json!({
                "metadata": {"uid": name},
                "spec": {"initContainers": [{"name": "sidecar", "restartPolicy": "Always"}, {"name": "init"}]},
                "status": {
                    "containerStatuses": [status("main", main)],
                    "initContainerStatuses": [status("sidecar", sidecar), status("init", init)],
                },
            })))
        };
        let mut pods = [
            restarted("a", [0, 0, 9]),
            restarted("b", [0, 5, 0]),
            restarted("c", [1, 0, 0]),
        ];
        sort_for_deletion(&mut pods, &HashMap::new(), at(1000));
        assert_eq!(pods.map(|pod| pod.identity.uid.clone().unwrap()), ["c", "b", "a"]);
    }

    #[test]
    fn pods_of_about_one_age_have_an_order_too() {
        // Equal times in some pairs and different ones of one magnitude in others: no order if pairs are compared by
        // their times first and by uid only where these differ.
        let mut pods: Vec<_> = (0..64)
            .map(|n| {
                let mut pod = pod(&format!("p{}", n * 37 % 64), "n", "Running", Some(n % 3));
                pod.metadata.creation_timestamp = Some(Time(at(n % 2)));
                cached(pod)
            })
            .collect();
        sort_for_deletion(&mut pods, &HashMap::new(), at(1000));
        let uids: Vec<_> = pods.iter().map(|pod| pod.identity.uid.clone()).collect();
        assert!(uids.is_sorted(), "{uids:?}");
    }

    #[test]
    fn availability_needs_time() {
        let ready = cached(pod("a", "n", "Running", Some(100)));
        assert!(is_available(&ready, 0, at(100)));
        assert!(!is_available(&ready, 10, at(109)));
        assert!(is_available(&ready, 10, at(110)));
        assert_eq!(available_in_s(&ready, 10, at(104)), Some(6));
        assert_eq!(
            available_in_s(&cached(pod("b", "n", "Running", None)), 10, at(0)),
            None
        );
    }
}
