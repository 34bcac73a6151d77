//! DaemonSets: placement on nodes that change, and rollouts on identical nodes.

use serde_json::{Value, json};

use super::Script;
use super::objects::{
    advance, all_ready, case_taint, change_image, confine, finish_deletions, node, node_name, one_pod, push,
    set_image, workload,
};
use super::random::Random;
use super::replicas::finish;
use crate::case::{Operation, PodAction, PodState};

const KIND: &str = "DaemonSet";

fn daemon_set(script: &mut Script) -> Value {
    let mut object = workload(&mut script.random);
    confine(&mut object["spec"]["template"]["spec"], &script.case.name);
    object["spec"]["revisionHistoryLimit"] = script.random.one_of(json!([null, 0, 1]));
    object
}

/// Updates replace all pods or none, because upstream picks the nodes of a partial update at random.
pub fn placement(script: &mut Script) {
    let case = script.case.name.clone();
    for index in 0..3 {
        let mut node = node(&case, index);
        node["metadata"]["labels"]["disk"] = script.random.pick(&["ssd", "ssd", "hdd"]).into();
        node["spec"]["unschedulable"] = script.random.chance(15).into();
        if script.random.chance(20) {
            push(
                &mut node["spec"]["taints"],
                json!({"key": "repair", "effect": "NoExecute"}),
            );
        }
        script.prepare(Operation::create("Node", node));
    }
    let mut object = daemon_set(script);
    let random = &mut script.random;
    object["spec"]["updateStrategy"] = random.one_of(json!([
        {"type": "OnDelete"},
        {"rollingUpdate": {"maxUnavailable": 3}},
        {"rollingUpdate": {"maxUnavailable": 0, "maxSurge": 3}},
    ]));
    let spec = &mut object["spec"]["template"]["spec"];
    spec["hostNetwork"] = random.chance(20).into();
    let term = json!({"matchExpressions": [{"key": "disk", "operator": "NotIn", "values": ["hdd"]}]});
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
    spec["affinity"] = random.maybe(60, json!({"nodeAffinity": required}));
    if random.chance(40) {
        let effect = random.one_of(json!([null, "NoSchedule", "NoExecute"]));
        push(
            &mut spec["tolerations"],
            json!({"key": "repair", "operator": "Exists", "effect": effect}),
        );
    }
    let recreate = random.chance(20).then(|| Operation::create(KIND, object.clone()));
    script.step(vec![Operation::create(KIND, object)]);
    // A second failure on a node would start a backoff.
    let mut may_fail = true;
    script.fill(2, |random| match random.below(12) {
        0..=1 => all_ready(),
        2 => finish_deletions(),
        3..=4 => change_image(KIND, random),
        5..=8 => std::iter::once(change_node(&case, random))
            .chain(force_sync())
            .collect(),
        9 if std::mem::take(&mut may_fail) => one_pod(
            random,
            PodState::Active,
            PodAction::Exit {
                code: 1,
                disrupted: false,
            },
        ),
        10 => one_pod(random, PodState::Active, PodAction::Delete),
        _ => one_pod(random, PodState::Unready, PodAction::RecentlyReady),
    });
    finish(script, KIND, recreate);
}

/// Upstream leaves the status outdated after a change of a node that neither adds nor removes a pod. The edit is
/// repeated, because the node's change may reach the controller after the first.
fn force_sync() -> impl Iterator<Item = Operation> {
    (0..4).map(|count| {
        Operation::patch(
            KIND,
            "web",
            json!({"metadata": {"labels": {"edit": count.to_string()}}}),
        )
    })
}

fn change_node(case: &str, random: &mut Random) -> Operation {
    let mut taints = json!([case_taint(case)]);
    let patch = match random.below(5) {
        0..=1 => json!({"metadata": {"labels": {"disk": random.pick(&["ssd", "hdd"])}}}),
        2 => {
            json!({"status": {"conditions": [{"type": "Ready", "status": "True"},
                {"type": "DiskPressure", "status": "True"}]}})
        }
        _ => {
            // With NoExecute, this controller would race with taint eviction.
            let effect = random.pick(&["NoSchedule", "NoSchedule", "PreferNoSchedule"]);
            push(&mut taints, json!({"key": "repair", "effect": effect}));
            json!({"spec": {"taints": taints}})
        }
    };
    let subresource = if patch["status"].is_null() { "" } else { "/status" };
    Operation::patch(
        "Node",
        &format!("{}{subresource}", node_name(case, random.below(3))),
        patch,
    )
}

pub fn rollout(script: &mut Script) {
    script.case.interchangeable_nodes = true;
    for index in 0..script.random.pick(&[2, 3, 4]) {
        let node = node(&script.case.name, index);
        script.prepare(Operation::create("Node", node));
    }
    let mut object = daemon_set(script);
    object["spec"]["updateStrategy"]["rollingUpdate"] = script.random.one_of(json!([
        {"maxUnavailable": 1},
        {"maxUnavailable": 2},
        {"maxUnavailable": "30%"},
        {"maxUnavailable": 0, "maxSurge": 1},
        {"maxUnavailable": 0, "maxSurge": "50%"},
    ]));
    script.step(vec![Operation::create(KIND, object)]);
    script.step(all_ready());
    // One update only: after a second, the result depends on which of two old revisions upstream replaces first.
    script.step(set_image(KIND, "v2"));
    script.fill(2, |random| match random.below(6) {
        0..=1 => finish_deletions(),
        2 => one_pod(random, PodState::Unready, PodAction::RecentlyReady),
        3 => all_ready(),
        _ => advance(),
    });
    finish(script, KIND, None);
}

/// Nodes join and leave the pool that a DaemonSet selects.
pub fn pool(script: &mut Script) {
    let case = script.case.name.clone();
    let mut is_member = [true, true, false, false];
    for (index, is_member) in is_member.iter().enumerate() {
        let mut node = node(&case, index);
        node["metadata"]["labels"]["pool"] = is_member.to_string().into();
        script.prepare(Operation::create("Node", node));
    }
    let mut object = daemon_set(script);
    object["spec"]["template"]["spec"]["nodeSelector"]["pool"] = "true".into();
    // With a grace period, a node could return while its pod terminates, which upstream's status does not follow.
    object["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 0.into();
    script.step(vec![Operation::create(KIND, object)]);
    script.fill(0, |random| match random.below(6) {
        0 => all_ready(),
        1 => one_pod(random, PodState::Active, PodAction::Delete),
        _ => {
            let index = random.below(is_member.len());
            is_member[index] ^= true;
            let patch = json!({"metadata": {"labels": {"pool": is_member[index].to_string()}}});
            vec![Operation::patch("Node", &node_name(&case, index), patch)]
        }
    });
}
