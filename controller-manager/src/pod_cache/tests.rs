//! Tests that the cached form of a pod keeps what controllers read, and shares what replicas have in common.

use serde_json::{Value, json};

use super::*;
use crate::testing::object;

/// A running replica with only fields that the cache keeps.
fn replica(number: u8) -> Value {
    let time = format!("2026-01-01T00:00:{number:02}Z");
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": format!("web-{number}"), "namespace": "shop", "uid": format!("u{number}"),
            "creationTimestamp": time,
            "labels": {"app": "web"}, "annotations": {"controller.kubernetes.io/pod-deletion-cost": "1"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "r"}],
        },
        "spec": {
            "nodeName": format!("n{number}"), "hostname": format!("h{number}"), "priorityClassName": "high",
            "containers": [{"name": "c", "ports": [{"name": "http", "containerPort": 80}],
                "resources": {"requests": {"cpu": "1"}}}],
            "tolerations": [{"operator": "Exists"}],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
        },
        "status": {
            "phase": "Running", "qosClass": "Burstable", "startTime": time,
            "podIPs": [{"ip": format!("10.0.0.{number}")}],
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": time, "observedGeneration": 1}],
            "containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                "state": {"running": {}}, "resources": {"requests": {"cpu": "2"}}}],
        },
    })
}

#[test]
fn converts_back_without_loss() {
    assert_eq!(json!(object::<CachedPod>(replica(1))), replica(1));
}

#[test]
fn replicas_share_their_common_parts() {
    let [first, second] = [1, 2].map(|number| {
        let mut pod = replica(number);
        let token = json!({"name": format!("kube-api-access-{number}"),
            "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}});
        pod["spec"]["volumes"].as_array_mut().unwrap().push(token);
        let status = &mut pod["status"];
        status["podIP"] = status["podIPs"][0]["ip"].clone();
        status["hostIP"] = json!(format!("192.0.2.{number}"));
        status["containerStatuses"][0]["containerID"] = json!(format!("containerd://{number}"));
        status["containerStatuses"][0]["state"]["running"]["startedAt"] = status["startTime"].clone();
        object::<CachedPod>(pod)
    });
    assert!(Arc::ptr_eq(&first.spec, &second.spec));
    assert!(Arc::ptr_eq(&first.status, &second.status));
    assert!(std::ptr::eq(first.labels().unwrap(), second.labels().unwrap()));
    assert!(std::ptr::eq(first.owner_references(), second.owner_references()));
    assert!(std::ptr::eq(&*first.conditions[0], &*second.conditions[0]));
    assert_eq!([json!(first), json!(second)], [replica(1), replica(2)]);
}

#[test]
fn pods_that_differ_keep_their_own_values() {
    let original = object::<CachedPod>(replica(1));
    for pointer in [
        "/metadata/labels/app",
        "/metadata/ownerReferences/0/uid",
        "/spec/containers/0/resources/requests/cpu",
        "/spec/tolerations/0/operator",
        "/status/conditions/0/status",
        "/status/phase",
    ] {
        let mut changed = replica(1);
        *changed.pointer_mut(pointer).unwrap() = json!("3");
        assert_eq!(json!(object::<CachedPod>(changed.clone())), changed, "{pointer}");
    }
    assert_eq!(json!(original), replica(1));
}

#[test]
fn reads_a_binding_and_a_status_beside_a_known_spec_and_notices_a_new_generation() {
    let mut pod = replica(1);
    (pod["metadata"]["uid"], pod["metadata"]["generation"]) = (json!("counted"), json!(1));
    let first = object::<CachedPod>(pod.clone());

    pod["spec"]["nodeName"] = json!("bound");
    let mut applied = pod.clone();
    let container = &mut applied["status"]["containerStatuses"][0];
    container["resources"] = pod["spec"]["containers"][0]["resources"].clone();
    container["allocatedResources"] = json!({"cpu": "1"});
    let second = object::<CachedPod>(applied.clone());
    assert!(Arc::ptr_eq(&first.spec, &second.spec));
    assert_eq!(json!(second), json!(CachedPod::from(object::<Pod>(applied))));
    assert!(second.status.containers[0].resources.is_none());

    (
        pod["spec"]["activeDeadlineSeconds"],
        pod["metadata"]["generation"],
    ) = (json!(5), json!(2));
    assert_eq!(json!(object::<CachedPod>(pod.clone())), pod);
}
