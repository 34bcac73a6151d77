//! Eviction by NoExecute taints, and the taints that follow from a node's conditions.

use serde_json::{Value, json};

use super::Script;
use super::objects::{case_taint, finish_deletions, node, node_name, one_pod, pod, push};
use crate::case::{Operation, PodAction, PodState};

fn tolerations() -> Value {
    json!([
        null,
        [{"operator": "Exists"}],
        [{"key": "repair", "operator": "Exists"},
            {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0}],
        [{"key": "repair", "operator": "Exists"}],
        [{"key": "repair", "value": "disk", "effect": "NoExecute"}],
        [{"key": "repair", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 2_000_000_000}],
        [{"key": "repair", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0}],
    ])
}

pub fn generate(script: &mut Script) {
    let case = script.case.name.clone();
    for index in 0..2 {
        script.prepare(Operation::create("Node", node(&case, index)));
    }
    let mut pods = Vec::new();
    for index in 0..5 {
        let mut pod = pod(&format!("pod-{index}"));
        pod["spec"]["nodeName"] = node_name(&case, index % 2).into();
        pod["spec"]["tolerations"] = script.random.one_of(tolerations());
        pods.push(Operation::create("Pod", pod));
    }
    script.step(pods);
    script.fill(0, |random| {
        let node = node_name(&case, random.below(2));
        let mut taints = json!([case_taint(&case)]);
        match random.below(10) {
            0 => return finish_deletions(),
            1 => {
                return one_pod(
                    random,
                    PodState::Active,
                    PodAction::Exit {
                        code: 0,
                        disrupted: false,
                    },
                );
            }
            2..=4 => {
                let name = random.pick(&[
                    "MemoryPressure",
                    "DiskPressure",
                    "PIDPressure",
                    "NetworkUnavailable",
                ]);
                let condition = json!({"type": name, "status": random.pick(&["True", "True", "False"])});
                let status =
                    json!({"status": {"conditions": [{"type": "Ready", "status": "True"}, condition]}});
                return vec![Operation::patch("Node", &format!("{node}/status"), status)];
            }
            5..=6 => {}
            _ => {
                let (key, value) = random.pick(&[
                    ("repair", "disk"),
                    ("repair", "disk"),
                    ("repair", "fan"),
                    ("retire", ""),
                ]);
                push(
                    &mut taints,
                    json!({"key": key, "value": value, "effect": "NoExecute"}),
                );
            }
        }
        // The conditions go first: the controller restores their taints only when they change.
        vec![
            Operation::patch(
                "Node",
                &format!("{node}/status"),
                json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
            ),
            Operation::patch("Node", &node, json!({"spec": {"taints": taints}})),
        ]
    });
}

/// No stored time counts towards a toleration, and no later change shortens it. Only the last taint evicts the pod.
pub fn old_taint(script: &mut Script) {
    const LONG_AGO: &str = "2001-01-01T00:00:00Z";
    let case = script.case.name.clone();
    script.prepare(Operation::create("Node", node(&case, 0)));
    let toleration = |key: &str, seconds: u32| {
        json!({"key": key, "operator": "Exists", "effect": "NoExecute",
        "tolerationSeconds": seconds})
    };
    let mut pod = pod("web");
    pod["spec"]["nodeName"] = node_name(&case, 0).into();
    pod["spec"]["tolerations"] = json!([
        toleration("first", 86_400),
        toleration("second", 86_400),
        toleration("short", 0)
    ]);
    script.step(vec![
        Operation::create("Pod", pod),
        Operation::patch("Pod", "web/status", json!({"status": {"startTime": LONG_AGO}})),
    ]);
    for key in ["first", "second", "short", "untolerated"] {
        let taint = json!({"key": key, "effect": "NoExecute", "timeAdded": LONG_AGO});
        let patch = json!({"spec": {"taints": [case_taint(&case), taint]}});
        script.step(vec![Operation::patch("Node", &node_name(&case, 0), patch)]);
    }
    script.fill(0, |_| Vec::new());
}
