//! StatefulSets with their claims and revisions.

use serde_json::{Value, json};

use super::Script;
use super::objects::{
    advance, all_ready, change_image, finish_deletions, patch_spec, pod_incident, workload,
};
use super::random::Random;
use super::replicas::finish;
use crate::case::{Operation, PodAction};

const KIND: &str = "StatefulSet";

pub fn generate(script: &mut Script) {
    let random = &mut script.random;
    let mut object = workload(random);
    let spec = &mut object["spec"];
    spec["replicas"] = random.between(1, 3).into();
    spec["serviceName"] = random.maybe(80, json!("headless"));
    spec["podManagementPolicy"] = random.pick(&["OrderedReady", "Parallel"]).into();
    spec["ordinals"] = random.maybe(20, json!({"start": 2}));
    spec["revisionHistoryLimit"] = random.one_of(json!([null, null, 0, 1]));
    spec["updateStrategy"] =
        random.one_of(json!([null, null, {"type": "OnDelete"}, {"rollingUpdate": {"partition": 1}}]));
    spec["persistentVolumeClaimRetentionPolicy"] = retention(random);
    let claim = json!({
        "metadata": {"name": "data", "labels": {"role": "data"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    spec["volumeClaimTemplates"] = random.maybe(60, json!([claim]));
    let recreate = random.chance(25).then(|| Operation::create(KIND, object.clone()));
    let is_parallel = object["spec"]["podManagementPolicy"] == "Parallel";
    let is_on_delete = !is_parallel && object["spec"]["updateStrategy"]["type"] == "OnDelete";
    let has_no_grace = object["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] == 0;
    script.step(vec![Operation::create(KIND, object)]);
    script.step(all_ready());
    // The reference version never completes such an update, so the strategy changes before it could.
    if is_on_delete {
        let steps = [
            change_image(KIND, &mut script.random),
            pod_incident(&mut script.random),
        ];
        steps.into_iter().for_each(|step| script.step(step));
        script.step(rolling_update(json!({"type": "RollingUpdate"})));
    }
    let later = script.case.steps.len();
    // The reference version ignores `maxUnavailable`, so a parallel set has either one update or unavailable pods.
    let is_calm = is_parallel && script.random.chance(50);
    if is_calm {
        let update = change_image(KIND, &mut script.random);
        script.step(update);
    }
    script.fill(2, |random| match random.below(if is_calm { 7 } else { 16 }) {
        0..=3 => all_ready(),
        4..=5 => finish_deletions(),
        6 => advance(),
        7..=9 if !is_parallel => change_image(KIND, random),
        10..=11 => patch_spec(KIND, json!({"replicas": random.between(0, 4)})),
        12 => {
            let strategy =
                json!({"type": "RollingUpdate", "rollingUpdate": {"partition": random.between(0, 3)}});
            let changes = json!([
                {"updateStrategy": strategy},
                {"ordinals": {"start": random.between(0, 2)}},
                {"persistentVolumeClaimRetentionPolicy": retention(random)},
            ]);
            patch_spec(KIND, random.one_of(changes))
        }
        _ => pod_incident(random),
    });
    // Without a partition, upstream can give the old revision to the replacement of a pod that goes at once.
    let is_exit = |operation: &Operation| matches!(operation, Operation::Pods(_, PodAction::Exit { .. }));
    if is_on_delete && (has_no_grace || script.case.steps[later..].iter().flatten().any(is_exit)) {
        script.case.steps[later - 1] =
            rolling_update(json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}));
    }
    finish(script, KIND, recreate);
}

fn rolling_update(strategy: Value) -> Vec<Operation> {
    patch_spec(KIND, json!({"updateStrategy": strategy}))
}

fn retention(random: &mut Random) -> Value {
    json!({"whenDeleted": random.pick(&["Retain", "Delete"]), "whenScaled": random.pick(&["Retain", "Delete"])})
}
