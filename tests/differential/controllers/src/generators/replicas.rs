//! Deployments, ReplicaSets and ReplicationControllers.

use serde_json::{Value, json};

use super::Script;
use super::objects::{
    IMAGES, advance, all_ready, delete_workload, finish_deletions, one_pod, patch_spec, pod_incident,
    set_image, stray_pod, workload,
};
use super::random::Random;
use crate::case::{Operation, PodAction, PodState, Selection};

pub fn deployment(script: &mut Script) {
    const KIND: &str = "Deployment";
    let random = &mut script.random;
    let mut object = workload(random);
    object["spec"]["replicas"] = random.between(1, 6).into();
    object["spec"]["strategy"] = strategy(random);
    object["spec"]["revisionHistoryLimit"] = random.one_of(json!([null, 0, 1]));
    object["spec"]["progressDeadlineSeconds"] = random.pick(&[86_400, 86_400, i32::MAX]).into();
    // Upstream notices the progress of a Recreate rollout only if its cache shows the old pods' deletions one by one.
    let is_recreate = object["spec"]["strategy"]["type"] == "Recreate";
    if is_recreate {
        object["spec"]["progressDeadlineSeconds"] = i32::MAX.into();
    }
    // If such a rollout is paused, upstream scales the old ReplicaSet up, and can then delete it as unused history.
    let has_limit = !object["spec"]["revisionHistoryLimit"].is_null();
    let may_pause = !(is_recreate && has_limit);
    let later_limit = (!is_recreate || has_limit).then_some(0);
    object["spec"]["paused"] = random.chance(5).into();
    let recreate = random.chance(30).then(|| Operation::create(KIND, object.clone()));
    script.step(vec![Operation::create(KIND, object)]);
    script.step(all_ready());
    let mut image = script.random.pick(&IMAGES);
    script.step(set_image(KIND, image));
    // Starting the pods of an old template would race with their deletion.
    let advance = |image: &str| {
        let new_pods = Selection::WithImage(PodState::Unready, image.to_owned());
        [
            vec![Operation::Pods(new_pods, PodAction::Ready { order: 0 })],
            finish_deletions(),
        ]
        .concat()
    };
    script.fill(2, |random| match random.below(14) {
        0..=3 => advance(image),
        4..=5 => {
            image = random.pick(&IMAGES);
            set_image(KIND, image)
        }
        6..=8 => patch_spec(KIND, json!({"replicas": random.between(0, 8)})),
        9 => patch_spec(KIND, json!({"paused": random.chance(60) && may_pause})),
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
            random.one_of(json!([{"minReadySeconds": 0}, {"revisionHistoryLimit": later_limit}])),
        ),
        _ => pod_incident(random),
    });
    if script.random.chance(40) {
        script.fill(0, |_| advance(image));
    } else {
        finish(script, KIND, recreate);
    }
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
    // The stray pod lacks this label.
    if script.random.chance(50) {
        object["spec"]["template"]["metadata"]["labels"]["track"] = "stable".into();
    }
    if script.random.chance(50) {
        script.prepare(Operation::create("Pod", stray_pod()));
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
            let labels = json!({"app": "released"});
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

/// The last two steps: the workload is replaced by one that adopts its dependents, or is deleted.
pub fn finish(script: &mut Script, kind: &str, recreate: Option<Operation>) {
    if let Some(create) = recreate {
        script.step(vec![Operation::delete(kind, "web", "Orphan")]);
        script.step(vec![create]);
    } else {
        let delete = delete_workload(kind, &mut script.random);
        script.step(delete);
        script.step(finish_deletions());
    }
}
