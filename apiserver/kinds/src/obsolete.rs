//! Validation of annotations that stand for fields of earlier API versions. Other components may still read them.

use keelson_machinery::{Cursor, FieldErrors, Path, Value, meta};

use crate::{check, equal};

const TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";
const AVOID_PODS: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";
const ROLLBACK: &str = "deprecated.deployment.rollback.to";
const ZERO_SHARES: &str = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares";
const NON_CONVERTIBLE: &str = "non-convertible.kubernetes.io/";
pub(crate) const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

/// The volume sources that accept [`MOUNT_OPTIONS`].
#[rustfmt::skip]
const MOUNTED_WITH_OPTIONS: &[&str] = &[
    "awsElasticBlockStore", "azureDisk", "azureFile", "cephfs", "cinder", "gcePersistentDisk", "glusterfs",
    "iscsi", "nfs", "photonPersistentDisk", "quobyte", "rbd", "vsphereVolume",
];

fn annotations_path() -> Path {
    Path::new("metadata").child("annotations")
}

/// The JSON in an annotation, or null. Text of another shape than `fits` is an error.
fn parsed(e: &mut FieldErrors, object: &Value, key: &str, fits: fn(&Value) -> bool) -> Value {
    let Some(text) = meta::annotation(object, key).filter(|text| !text.is_empty()) else {
        return Value::Null;
    };
    match serde_json::from_str::<Value>(text) {
        Ok(value) if value.is_null() || fits(&value) => return value,
        Ok(_) => e.invalid(&annotations_path(), key, "has the wrong JSON type"),
        Err(error) => e.invalid(&annotations_path(), key, error.to_string()),
    }
    Value::Null
}

/// A Node's annotations. `taints` validates a list of taints.
pub(crate) fn node(e: &mut FieldErrors, node: &Value, taints: fn(&mut FieldErrors, &Cursor)) {
    let list = parsed(e, node, TAINTS, Value::is_array);
    taints(e, &Cursor::at(&list, annotations_path().child(TAINTS)));
    let avoided = parsed(e, node, AVOID_PODS, Value::is_object);
    for entry in Cursor::at(&avoided["preferAvoidPods"], annotations_path().child(AVOID_PODS)).items() {
        let owner = &entry.value()["podSignature"]["podController"];
        let path = entry.path().child("PodSignature");
        if owner.is_null() {
            e.required(&path, "");
        } else if owner["controller"] != true {
            let path = path.child("PodController").child("Controller");
            e.invalid(&path, false, "must point to a controller");
        }
    }
}

pub(crate) fn persistent_volume(e: &mut FieldErrors, volume: &Value) {
    let has_source = |source: &&str| !volume["spec"][*source].is_null();
    if meta::annotation(volume, MOUNT_OPTIONS).is_some() && !MOUNTED_WITH_OPTIONS.iter().any(has_source) {
        let detail = "may not specify mount options for this volume type";
        e.forbidden(&annotations_path().child(MOUNT_OPTIONS), detail);
    }
}

pub(crate) fn deployment(e: &mut FieldErrors, deployment: &Value) {
    let Some(text) = meta::annotation(deployment, ROLLBACK).filter(|text| !text.is_empty()) else {
        return;
    };
    match text.parse::<i64>() {
        Ok(revision) => check::non_negative(
            e,
            &Cursor::at(&revision.into(), Path::new("spec.rollback.version")),
        ),
        Err(_) => e.invalid(&annotations_path().key(ROLLBACK), text, "must be an integer"),
    }
}

pub(crate) fn priority_level(e: &mut FieldErrors, level: &Value) {
    if meta::annotation(level, ZERO_SHARES).is_some() {
        e.forbidden(
            &annotations_path(),
            format!("annotation '{ZERO_SHARES}' is forbidden"),
        );
    }
}

/// The selector of a ReplicationController is fixed if an annotation holds a part of it.
pub(crate) fn replication_controller(e: &mut FieldErrors, spec: &Cursor, old: &Value) {
    let mut keys = Cursor::root(&old["metadata"]["annotations"]).entries();
    let is_partial = keys.any(|(key, _)| {
        key.strip_prefix(NON_CONVERTIBLE)
            .is_some_and(|field| field.contains("selector"))
    });
    let selector = spec.child("selector");
    if is_partial && !equal::same(selector.value(), &old["spec"]["selector"]) {
        check::invalid(e, &selector, "cannot update non-convertible selector");
    }
}
