//! Directed cases for the faults of upstream that the generators avoid. `deviations.yaml` has both sides' values.

use serde_json::{Value, json};

use super::objects::{
    advance, all_ready, case_taint, confine, named_pod, node, node_name, patch_spec, pod, set_image,
};
use super::{Generator, Script};
use crate::case::{Operation, PodAction, PodState, Selection};

pub const CASES: &[(&str, Generator)] = &[
    ("endedpod", ended_pod),
    ("noschedule", no_schedule_taint),
    ("backoff", job_backoff),
    ("reserved", reserved_volume),
    ("foreground", foreground_deletion),
    ("ondelete", on_delete_revision),
    ("readybackoff", job_backoff_with_ready_pod),
];

fn workload(spec: Value) -> Value {
    let mut object = json!({"metadata": {"name": "web"}, "spec": spec});
    object["spec"]["template"] = pod("web");
    object["spec"]["template"]["metadata"]["name"] = Value::Null;
    object
}

fn selecting_workload() -> Value {
    workload(json!({"selector": {"matchLabels": {"app": "web"}}}))
}

fn first_pod(state: PodState, action: PodAction) -> Vec<Operation> {
    vec![Operation::Pods(Selection::One(state, 0), action)]
}

/// Lets upstream catch up, after which both sides must agree again.
fn cause_sync(kind: &str) -> Vec<Operation> {
    let annotated = json!({"metadata": {"annotations": {"causes": "a sync"}}});
    vec![Operation::patch(kind, "web", annotated)]
}

fn ended_pod(script: &mut Script) {
    let status = json!({"status": {"phase": "Running", "podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}],
        "conditions": [{"type": "Ready", "status": "False"}]}});
    script.step(vec![
        Operation::create("Pod", pod("web")),
        Operation::patch("Pod", "web/status", status),
    ]);
    let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
    let service = json!({"metadata": {"name": "web"}, "spec": spec});
    script.step(vec![Operation::create("Service", service)]);
    script.step(Vec::new());
    let exit = PodAction::Exit {
        code: 1,
        disrupted: false,
    };
    script.step(named_pod("web", exit));
    script.step(cause_sync("Service"));
}

fn no_schedule_taint(script: &mut Script) {
    let case = script.case.name.clone();
    script.prepare(Operation::create("Node", node(&case, 0)));
    let mut set = selecting_workload();
    confine(&mut set["spec"]["template"]["spec"], &case);
    script.step(vec![Operation::create("DaemonSet", set)]);
    script.step(all_ready());
    script.step(Vec::new());
    let taints = json!({"spec": {"taints": [case_taint(&case), {"key": "repair", "effect": "NoSchedule"}]}});
    script.step(vec![Operation::patch("Node", &node_name(&case, 0), taints)]);
    script.step(cause_sync("DaemonSet"));
}

fn job_backoff(script: &mut Script) {
    fail_one_of_two_pods(script, Vec::new());
}

fn job_backoff_with_ready_pod(script: &mut Script) {
    fail_one_of_two_pods(script, all_ready());
}

/// The last step needs no replacement, which ends the backoff.
fn fail_one_of_two_pods(script: &mut Script, before: Vec<Operation>) {
    let mut job = workload(json!({"parallelism": 2, "completions": 2}));
    job["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    script.step(vec![Operation::create("Job", job)]);
    script.step(before);
    script.step(first_pod(PodState::Active, PodAction::RecentlyFailed));
    script.step(patch_spec("Job", json!({"parallelism": 1})));
}

fn reserved_volume(script: &mut Script) {
    let case = script.case.name.clone();
    let class = format!("{case}-class");
    let reference = json!({"namespace": case, "name": "data"});
    for (name, modes, claim) in [
        ("free", json!(["ReadWriteOnce"]), Value::Null),
        ("kept", json!(["ReadWriteOnce", "ReadOnlyMany"]), reference),
    ] {
        let name = format!("{case}-{name}");
        let spec = json!({"storageClassName": class, "capacity": {"storage": "1Gi"}, "accessModes": modes,
            "claimRef": claim, "csi": {"driver": "csi.example.com", "volumeHandle": name}});
        let volume = json!({"metadata": {"name": name}, "spec": spec});
        script.prepare(Operation::create("PersistentVolume", volume));
    }
    let spec = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}}});
    let claim = json!({"metadata": {"name": "data"}, "spec": spec});
    script.step(vec![Operation::create("PersistentVolumeClaim", claim)]);
}

fn foreground_deletion(script: &mut Script) {
    let owned_by = |name: &str| {
        json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": format!("$uid:{name}"),
            "blockOwnerDeletion": true}])
    };
    for metadata in [
        json!({"name": "root"}),
        json!({"name": "child", "ownerReferences": owned_by("root")}),
        json!({"name": "leaf", "ownerReferences": owned_by("child"), "finalizers": ["example.com/hold"]}),
    ] {
        script.prepare(Operation::create("ConfigMap", json!({"metadata": metadata})));
    }
    script.step(vec![Operation::delete("ConfigMap", "leaf", "Foreground")]);
    script.step(vec![Operation::delete("ConfigMap", "root", "Foreground")]);
    let released = json!({"metadata": {"finalizers": null}});
    script.step(vec![Operation::patch("ConfigMap", "leaf", released)]);
}

fn on_delete_revision(script: &mut Script) {
    let mut set = selecting_workload();
    set["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
    script.step(vec![Operation::create("StatefulSet", set)]);
    script.step(all_ready());
    script.step(set_image("StatefulSet", "v2"));
    script.step(first_pod(PodState::Active, PodAction::Delete));
    script.step(advance());
    script.step(all_ready());
}
