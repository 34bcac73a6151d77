//! Annotations that stand for fields of earlier API versions.

use keelson_kinds::{Kind, find};
use serde_json::{Value, json};

use crate::certificates::assert_error;
use crate::strategies::created;

fn annotated(kind: &dyn Kind, key: &str, text: &str) -> Value {
    let mut object = created(kind, json!({}));
    object["metadata"]["annotations"] = json!({key: text});
    object
}

#[test]
fn annotations_are_validated() {
    let (taints, avoid) = (
        "scheduler.alpha.kubernetes.io/taints",
        "scheduler.alpha.kubernetes.io/preferAvoidPods",
    );
    let owner = |is: bool| {
        json!({"preferAvoidPods": [{"podSignature": {"podController": {"controller": is}}}]}).to_string()
    };
    let rollback = "deprecated.deployment.rollback.to";
    for (group, resource, key, text, expected) in [
        (
            "",
            "nodes",
            taints,
            r#"[{"key": "a", "effect": "NoExecute"}]"#,
            "",
        ),
        (
            "",
            "nodes",
            taints,
            r#"[{"key": "a"}]"#,
            "taints[0].effect: Required value",
        ),
        ("", "nodes", taints, "{}", "has the wrong JSON type"),
        ("", "nodes", avoid, &owner(true), ""),
        ("", "nodes", avoid, &owner(false), "must point to a controller"),
        (
            "",
            "nodes",
            avoid,
            r#"{"preferAvoidPods": [{}]}"#,
            "PodSignature: Required value",
        ),
        ("apps", "deployments", rollback, "2", ""),
        (
            "apps",
            "deployments",
            rollback,
            "-1",
            "greater than or equal to 0",
        ),
        ("apps", "deployments", rollback, "last", "must be an integer"),
        (
            "flowcontrol.apiserver.k8s.io",
            "prioritylevelconfigurations",
            "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares",
            "",
            "is forbidden",
        ),
    ] {
        let kind = find(group, resource).unwrap();
        assert_error(&kind.validate(&annotated(kind, key, text), None), expected);
    }
}

#[test]
fn only_some_volumes_take_mount_options() {
    let kind = find("", "persistentvolumes").unwrap();
    let mut volume = annotated(kind, "volume.beta.kubernetes.io/mount-options", "ro");
    for (source, fields, expected) in [
        ("nfs", json!({"server": "a", "path": "/a"}), ""),
        ("hostPath", json!({"path": "/a"}), "for this volume type"),
    ] {
        volume["spec"] =
            json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1"}, source: fields});
        kind.set_defaults(&mut volume);
        assert_error(&kind.validate(&volume, None), expected);
    }
}

#[test]
fn partial_selector_is_fixed() {
    let kind = find("", "replicationcontrollers").unwrap();
    let old = annotated(kind, "non-convertible.kubernetes.io/spec.selector", "a");
    let mut new = old.clone();
    assert_error(&kind.validate(&new, Some(&old)), "");
    new["spec"]["selector"]["added"] = "a".into();
    new["spec"]["template"]["metadata"]["labels"]["added"] = "a".into();
    assert_error(&kind.validate(&new, Some(&old)), "non-convertible selector");
}

#[test]
fn autoscaler_of_v2_drops_the_annotations_of_v1() {
    let kind = find("autoscaling", "horizontalpodautoscalers").unwrap();
    let mut autoscaler = annotated(kind, "autoscaling.alpha.kubernetes.io/behavior", "{}");
    assert!(keelson_kinds::autoscaling::to_v1(&autoscaler)["metadata"]["annotations"].is_null());
    kind.set_defaults(&mut autoscaler);
    assert!(autoscaler["metadata"]["annotations"].is_null());
}
