//! Objects and operations that several families use.

use serde_json::{Value, json};

use super::Script;
use super::random::Random;
use crate::case::{Operation, PodAction, PodState, Selection};
use crate::kubelet::MIN_READY_SECONDS;
use crate::normalize::NODE_NAMES;

pub const IMAGES: [&str; 4] = ["v1", "v2", "v2", "v3"];

/// A pod template for the shared node. Its image identifies the revision.
pub fn template(random: &mut Random) -> Value {
    json!({
        "metadata": {"labels": {"app": "web"}, "annotations": random.maybe(20, json!({"note": "template"}))},
        "spec": {
            "nodeName": "shared",
            "terminationGracePeriodSeconds": random.pick(&[0, 30]),
            "containers": [{"name": "main", "image": "v1"}],
        },
    })
}

/// A pod on the shared node, without an owner.
pub fn pod(name: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"app": "web"}},
        "spec": {"nodeName": "shared", "containers": [{"name": "main", "image": "v1"}]},
    })
}

/// A pod for a workload to adopt. Its deletion cost keeps it from tying with the workload's own pods.
pub fn stray_pod() -> Value {
    let mut pod = pod("stray");
    pod["metadata"]["annotations"] = json!({"controller.kubernetes.io/pod-deletion-cost": "3"});
    pod
}

/// The workload `web`, with the fields that all kinds share.
pub fn workload(random: &mut Random) -> Value {
    json!({
        "metadata": {
            "name": "web",
            "labels": random.maybe(40, json!({"tier": "front"})),
            "annotations": random.maybe(40, json!({"kubernetes.io/change-cause": "first", "team": "a"})),
        },
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "minReadySeconds": random.maybe(30, json!(MIN_READY_SECONDS)),
            "template": template(random),
        },
    })
}

pub fn patch_spec(kind: &str, spec: Value) -> Vec<Operation> {
    vec![Operation::patch(kind, "web", json!({"spec": spec}))]
}

/// Moves to one of three templates, which may be an earlier one.
pub fn change_image(kind: &str, random: &mut Random) -> Vec<Operation> {
    set_image(kind, random.pick(&IMAGES))
}

pub fn set_image(kind: &str, image: &str) -> Vec<Operation> {
    patch_spec(
        kind,
        json!({"template": {"spec": {"containers": [{"name": "main", "image": image}]}}}),
    )
}

pub fn delete_workload(kind: &str, random: &mut Random) -> Vec<Operation> {
    // In a foreground deletion, the status of these kinds depends on the order in which their dependents go.
    let policies = ["Background", "Orphan", "Foreground"];
    let count = if matches!(kind, "StatefulSet" | "Job" | "CronJob") {
        2
    } else {
        3
    };
    vec![Operation::delete(kind, "web", random.pick(&policies[..count]))]
}

pub fn all_ready() -> Vec<Operation> {
    vec![Operation::Pods(
        Selection::All(PodState::Unready),
        PodAction::Ready { order: 0 },
    )]
}

pub fn finish_deletions() -> Vec<Operation> {
    vec![Operation::Pods(
        Selection::All(PodState::Terminating),
        PodAction::FinishDeletion,
    )]
}

/// What healthy nodes do: start new pods and remove deleted ones.
pub fn advance() -> Vec<Operation> {
    [all_ready(), finish_deletions()].concat()
}

pub fn one_pod(random: &mut Random, state: PodState, action: PodAction) -> Vec<Operation> {
    vec![Operation::Pods(Selection::One(state, random.below(12)), action)]
}

pub fn named_pod(name: &str, action: PodAction) -> Vec<Operation> {
    vec![Operation::Pods(Selection::Named(name.to_owned()), action)]
}

/// Something happens to one pod.
pub fn pod_incident(random: &mut Random) -> Vec<Operation> {
    let (state, action) = random.pick(&[
        (PodState::Unready, PodAction::Ready { order: 0 }),
        (PodState::Unready, PodAction::RecentlyReady),
        (PodState::Ready, PodAction::Unready { restarts: 1 }),
        (
            PodState::Active,
            PodAction::Exit {
                code: 1,
                disrupted: false,
            },
        ),
        (PodState::Active, PodAction::Delete),
    ]);
    one_pod(random, state, action)
}

pub fn node_name(case: &str, index: usize) -> String {
    format!("{case}-{}", NODE_NAMES[index])
}

/// Every node has this taint first, so that it refuses the pods of other cases for a reason that never changes.
pub fn case_taint(case: &str) -> Value {
    json!({"key": "case", "value": case, "effect": "NoSchedule"})
}

/// A node of the case. Each has a different set of the images `v1` and `side`, which breaks ties between scores.
pub fn node(case: &str, index: usize) -> Value {
    let name = node_name(case, index);
    let images = [("v1:latest", 600_000_000), ("side:latest", 1_200_000_000)]
        .into_iter()
        .enumerate();
    let images = images.filter(|(bit, _)| index >> bit & 1 == 1);
    json!({
        "metadata": {"name": name, "labels": {"case": case, "kubernetes.io/hostname": name}},
        "spec": {"taints": [case_taint(case)]},
        "status": {
            "allocatable": {"cpu": "4", "memory": "8Gi", "pods": "20"},
            "conditions": [{"type": "Ready", "status": "True"}],
            "images": images.map(|(_, (name, size))| json!({"names": [name], "sizeBytes": size})).collect::<Value>(),
        },
    })
}

/// Lets a pod spec run on the case's nodes and nowhere else.
pub fn confine(spec: &mut Value, case: &str) {
    spec["nodeName"] = Value::Null;
    spec["nodeSelector"] = json!({"case": case});
    spec["tolerations"] = json!([case_taint(case)]);
}

/// A pod for the scheduler, with both images.
pub fn unscheduled_pod(case: &str, name: &str) -> Value {
    let mut pod = pod(name);
    confine(&mut pod["spec"], case);
    push(
        &mut pod["spec"]["containers"],
        json!({"name": "side", "image": "side"}),
    );
    pod
}

/// Creates nodes in the zones `a`, `b`, `a` and `c`.
pub fn prepare_zoned_nodes(script: &mut Script, mut adjust: impl FnMut(&mut Value, &mut Random)) {
    for (index, zone) in ["a", "b", "a", "c"].into_iter().enumerate() {
        let mut node = node(&script.case.name, index);
        node["metadata"]["labels"]["topology.kubernetes.io/zone"] = zone.into();
        adjust(&mut node, &mut script.random);
        script.prepare(Operation::create("Node", node));
    }
}

/// Appends to a JSON array, which may be absent.
pub fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        absent => *absent = json!([item]),
    }
}
