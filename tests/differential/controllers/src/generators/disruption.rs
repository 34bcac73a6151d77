//! PodDisruptionBudgets and evictions.

use serde_json::{Value, json};

use super::Script;
use super::objects::{
    all_ready, finish_deletions, one_pod, patch_spec, pod, pod_incident, stray_pod, workload,
};
use super::random::Random;
use crate::case::{Operation, PodAction, PodState};

const KIND: &str = "PodDisruptionBudget";

pub fn generate(script: &mut Script) {
    let owner = script
        .random
        .pick(&["Deployment", "ReplicaSet", "StatefulSet", "Widget", "none"]);
    let replicas = script.random.between(2, 5);
    match owner {
        "Widget" | "none" => prepare_pods(script, owner, replicas),
        _ => {
            let mut object = workload(&mut script.random);
            object["spec"]["replicas"] = replicas.into();
            object["spec"]["progressDeadlineSeconds"] = 86_400.into();
            object["spec"]["podManagementPolicy"] = "Parallel".into();
            // A pod that vanishes at once could be replaced before the budget has noticed its eviction.
            object["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 30.into();
            script.prepare(Operation::create(owner, object));
        }
    }
    script.step(all_ready());
    let random = &mut script.random;
    let mut spec = limit(random);
    spec["selector"] = random.one_of(json!([
        {"matchLabels": {"app": "web"}},
        {"matchLabels": {"app": "web"}},
        {"matchExpressions": [{"key": "app", "operator": "Exists"}]},
        {},
    ]));
    spec["unhealthyPodEvictionPolicy"] = random.one_of(json!([null, "AlwaysAllow", "IfHealthyBudget"]));
    script.step(vec![Operation::create(
        KIND,
        json!({"metadata": {"name": "web"}, "spec": spec}),
    )]);
    script.fill(0, |random| match random.below(14) {
        0..=4 => one_pod(random, PodState::Active, PodAction::Evict),
        5..=6 => all_ready(),
        // A StatefulSet replaces a pod only once it is gone, and the budget may or may not notice that it has none.
        7 if owner == "StatefulSet" => one_pod(random, PodState::Terminating, PodAction::FinishDeletion),
        7 => finish_deletions(),
        8..=9 => patch_spec(KIND, limit(random)),
        // Nothing watches a custom resource's scale.
        10 if owner != "none" && owner != "Widget" => {
            let least = if owner == "StatefulSet" { 2 } else { 1 };
            patch_spec(owner, json!({"replicas": random.between(least, 6)}))
        }
        11 => vec![Operation::create("Pod", stray_pod())],
        _ => pod_incident(random),
    });
}

fn prepare_pods(script: &mut Script, owner: &str, replicas: i64) {
    if owner == "Widget" {
        script.prepare(Operation::create(
            owner,
            json!({"metadata": {"name": "web"}, "spec": {"replicas": replicas}}),
        ));
    }
    for index in 0..replicas {
        let mut pod = pod(&format!("pod-{index}"));
        if owner == "Widget" {
            let reference = json!({"apiVersion": "example.com/v1", "kind": owner, "name": "web", "uid": "$uid:web",
                "controller": true});
            pod["metadata"]["ownerReferences"] = json!([reference]);
        }
        script.prepare(Operation::create("Pod", pod));
    }
}

fn limit(random: &mut Random) -> Value {
    let amount = random.one_of(json!([0, 1, 1, 2, "30%", "50%", "100%"]));
    if random.chance(50) {
        json!({"minAvailable": amount, "maxUnavailable": null})
    } else {
        json!({"minAvailable": null, "maxUnavailable": amount})
    }
}
