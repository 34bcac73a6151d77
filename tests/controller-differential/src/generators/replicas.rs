//! Deployments, ReplicaSets and ReplicationControllers.

use serde_json::{Value, json};

use super::Script;
use super::objects::{
    advance, all_ready, change_image, delete_workload, finish_deletions, one_pod, patch_spec, pod,
    pod_incident, workload,
};
use super::random::Random;
use crate::case::{Operation, PodAction, PodState};

pub fn deployment(script: &mut Script) {
    const KIND: &str = "Deployment";
    let random = &mut script.random;
    let mut object = workload(random);
    object["spec"]["replicas"] = random.between(1, 6).into();
    object["spec"]["strategy"] = strategy(random);
    object["spec"]["revisionHistoryLimit"] = random.one_of(json!([null, 0, 1]));
    object["spec"]["progressDeadlineSeconds"] = random.pick(&[86_400, 86_400, i32::MAX]).into();
    object["spec"]["paused"] = random.chance(5).into();
    let recreate = random.chance(30).then(|| Operation::create(KIND, object.clone()));
    script.step(vec![Operation::create(KIND, object)]);
    script.step(all_ready());
    let update = change_image(KIND, &mut script.random);
    script.step(update);
    script.fill(2, |random| match random.below(14) {
        0..=3 => advance(),
        4..=5 => change_image(KIND, random),
        6..=8 => patch_spec(KIND, json!({"replicas": random.between(0, 8)})),
        9 => patch_spec(KIND, json!({"paused": random.chance(60)})),
        10 => {
            let annotations = json!({"kubernetes.io/change-cause": random.pick(&["second", "third"])});
            vec![Operation::patch(
                KIND,
                "web",
                json!({"metadata": {"annotations": annotations}}),
            )]
        }
        11 => patch_spec(
            KIND,
            random.one_of(json!([{"minReadySeconds": 0}, {"revisionHistoryLimit": 0}])),
        ),
        _ => pod_incident(random),
    });
    finish(script, KIND, recreate);
}

fn strategy(random: &mut Random) -> Value {
    let (surge, unavailable) = random.pick(&[
        (json!(0), json!(1)),
        (json!(1), json!(0)),
        (json!(2), json!(1)),
        (json!("25%"), json!("25%")),
        (json!("50%"), json!("0%")),
        (json!("0%"), json!("10%")),
        (json!("100%"), json!("50%")),
    ]);
    if random.chance(25) {
        return json!({"type": "Recreate"});
    }
    json!({"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}})
}

pub fn replica_set(script: &mut Script) {
    let mut object = workload(&mut script.random);
    if script.random.chance(30) {
        let requirement = json!({"key": "app", "operator": "In", "values": ["web", "other"]});
        object["spec"]["selector"] = json!({"matchExpressions": [requirement]});
    }
    replicated(script, "ReplicaSet", object);
}

pub fn replication_controller(script: &mut Script) {
    let mut object = workload(&mut script.random);
    object["spec"]["selector"] = json!({"app": "web"});
    replicated(script, "ReplicationController", object);
}

fn replicated(script: &mut Script, kind: &str, mut object: Value) {
    object["spec"]["replicas"] = script.random.between(2, 5).into();
    // The stray pod has one label more than the template, or one less.
    if script.random.chance(50) {
        object["spec"]["template"]["metadata"]["labels"]["track"] = "stable".into();
    }
    if script.random.chance(50) {
        script.prepare(Operation::create("Pod", pod("stray")));
        script.prepare(Operation::patch(
            "Pod",
            "stray/status",
            json!({"status": {"phase": "Unknown"}}),
        ));
    }
    let recreate = script
        .random
        .chance(30)
        .then(|| Operation::create(kind, object.clone()));
    script.step(vec![Operation::create(kind, object)]);
    script.fill(2, |random| match random.below(12) {
        0 => advance(),
        1..=3 => patch_spec(kind, json!({"replicas": random.between(0, 6)})),
        4 => {
            let cost = json!({"controller.kubernetes.io/pod-deletion-cost": random.pick(&["-5", "7"])});
            one_pod(
                random,
                PodState::Active,
                PodAction::Patch(json!({"metadata": {"annotations": cost}})),
            )
        }
        5 => {
            let labels = json!({"app": random.pick(&["other", "released"])});
            one_pod(
                random,
                PodState::Active,
                PodAction::Patch(json!({"metadata": {"labels": labels}})),
            )
        }
        6..=7 => one_pod(random, PodState::Unready, PodAction::Ready { order: 0 }),
        8 => one_pod(random, PodState::Active, PodAction::Unready { restarts: 3 }),
        _ => pod_incident(random),
    });
    finish(script, kind, recreate);
}

/// The last two steps: the workload is replaced by one that adopts its dependents, is deleted, or goes on.
pub fn finish(script: &mut Script, kind: &str, recreate: Option<Operation>) {
    if let Some(create) = recreate {
        script.step(vec![Operation::delete(kind, "web", "Orphan")]);
        script.step(vec![create]);
    } else if script.random.chance(50) {
        let delete = delete_workload(kind, &mut script.random);
        script.step(delete);
        script.step(finish_deletions());
    } else {
        script.fill(0, |_| advance());
    }
}
