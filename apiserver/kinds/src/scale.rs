//! The `scale` subresource: one shape (autoscaling/v1 Scale) for everything that has replicas.

use jiff::Timestamp;
use keelson_machinery::labels::Selector;
use keelson_machinery::{Cursor, FieldErrors, Value, names};
use serde_json::json;

use crate::column::Column;
use crate::{cells, check, metadata, set};

/// What `kubectl get --subresource=scale` shows.
pub const COLUMNS: &[Column] = &[
    cells::text("Name", "The name of the scaled object."),
    cells::integer(
        "Desired",
        "replicas is the desired number of instances for the scaled object.",
    ),
    cells::integer(
        "Available",
        "replicas is the actual number of observed instances of the scaled object.",
    ),
    cells::AGE,
];

/// The cells of a Scale.
pub fn cells(scale: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        cells::name(scale),
        cells::int(&scale["spec"]["replicas"]),
        cells::int(&scale["status"]["replicas"]),
        cells::age(scale, now),
    ]
}

/// The Scale of a Deployment, ReplicaSet, StatefulSet or ReplicationController.
///
/// The status carries the selector as text; a ReplicationController's selector is a plain map.
pub fn scale_of(obj: &Value) -> Value {
    let mut spec = json!({});
    match obj["spec"]["replicas"].as_i64() {
        Some(0) | None => {}
        Some(replicas) => set::put(&mut spec, "replicas", replicas),
    }
    let mut status = json!({"replicas": obj["status"]["replicas"].as_i64().unwrap_or(0)});
    let selector = selector_text(&obj["spec"]["selector"]);
    if !selector.is_empty() {
        set::put(&mut status, "selector", selector);
    }
    object(obj, spec, status)
}

/// A Scale with the metadata of what it scales.
pub(crate) fn object(obj: &Value, spec: Value, status: Value) -> Value {
    let mut metadata = json!({});
    for key in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        set::copy(&mut metadata, &obj["metadata"], key);
    }
    json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata, "spec": spec, "status": status})
}

fn selector_text(selector: &Value) -> String {
    let is_plain = selector.get("matchLabels").is_none() && selector.get("matchExpressions").is_none();
    let parsed = match is_plain {
        true => Ok(Selector::from_map(selector)),
        false => Selector::from_label_selector(selector),
    };
    parsed.map_or_else(|_| String::new(), |parsed| parsed.to_string())
}

/// Errors of a Scale that is to be written.
pub fn validate(scale: &Value) -> FieldErrors {
    let mut e = FieldErrors::default();
    let c = Cursor::root(scale);
    check::non_negative(&mut e, &c.child("spec").child("replicas"));
    e
}

/// Errors of the metadata that is sent with a built-in kind's Scale. It is not stored.
pub fn validate_metadata(scale: &Value) -> FieldErrors {
    let mut e = FieldErrors::default();
    let meta = Cursor::root(scale).child("metadata");
    metadata::changed_prefix(&mut e, scale, &Value::Null, names::is_dns1123_subdomain);
    check::non_negative(&mut e, &meta.child("generation"));
    metadata::validate_collections(&mut e, &meta);
    e
}

/// The object with the Scale's replicas; where the Scale carries a resourceVersion the update is bound to it.
pub fn apply_scale(obj: &Value, scale: &Value) -> Value {
    let mut obj = obj.clone();
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
    set::put(set::object(&mut obj, "spec"), "replicas", replicas);
    bind(&mut obj, scale);
    obj
}

/// Binds an update of the object to the version its Scale was read in, where that says one.
pub(crate) fn bind(obj: &mut Value, scale: &Value) {
    let version = scale["metadata"]["resourceVersion"].clone();
    if !set::is_zero(&version) {
        set::put(set::object(obj, "metadata"), "resourceVersion", version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_and_back() {
        let obj = json!({"metadata": {"name": "web", "namespace": "d", "uid": "u", "resourceVersion": "7"},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}}, "status": {"replicas": 2}});
        let mut scale = scale_of(&obj);
        assert_eq!(
            scale,
            json!({"kind": "Scale", "apiVersion": "autoscaling/v1",
                "metadata": {"name": "web", "namespace": "d", "uid": "u", "resourceVersion": "7"},
                "spec": {"replicas": 3}, "status": {"replicas": 2, "selector": "app=web"}})
        );
        scale["spec"]["replicas"] = 5.into();
        assert_eq!(apply_scale(&obj, &scale)["spec"]["replicas"], 5);
        scale["spec"]["replicas"] = (-1).into();
        assert_eq!(
            validate(&scale).to_string(),
            "spec.replicas: Invalid value: -1: must be greater than or equal to 0"
        );
    }

    #[test]
    fn refuses_an_invalid_label() {
        assert!(!validate_metadata(&json!({"metadata": {"labels": {"bad key": "x"}}})).is_empty());
        assert!(validate_metadata(&json!({"metadata": {"labels": {"key": "x"}}})).is_empty());
    }
}
