//! The strategic merge patch that turns the status the API server has into the one generated here.
//!
//! Holds only what differs, the pod's uid (so a pod of the same name made later is not touched) and, for lists merged by
//! key, the directives that remove entries. Conditions of others are left alone.

use k8s_openapi::api::core::v1::PodStatus;
use serde_json::{Map, Value, json};
use std::collections::{HashMap, HashSet};

/// Condition types the kubelet owns.
const OWNED: [&str; 6] = [
    "AllContainersRestarting",
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
];

/// Conditions of a resize: the kubelet's too, and taken away when it is done.
pub const RESIZE_CONDITIONS: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];

/// Reason of the condition `DisruptionTarget` where the kubelet wrote it; others write it too.
pub const TERMINATION_BY_KUBELET: &str = "TerminationByKubelet";

/// Whether the kubelet owns a condition.
pub fn is_owned(type_: &str, reason: Option<&str>) -> bool {
    OWNED.contains(&type_)
        || RESIZE_CONDITIONS.contains(&type_)
        || (type_ == "DisruptionTarget" && reason == Some(TERMINATION_BY_KUBELET))
}

/// The patch, or nothing when there is no difference.
pub fn render(uid: &str, old: &PodStatus, new: &PodStatus) -> Option<Value> {
    let (old, new) = (object(old), object(new));
    let mut status = Map::new();
    for (field, value) in &new {
        if same(old.get(field), Some(value)) {
            continue;
        }
        match field.as_str() {
            "conditions" => drop(conditions(old.get(field), value).map(|c| status.insert(field.clone(), c))),
            "podIPs" | "hostIPs" => drop(status.insert(field.clone(), by_ip(old.get(field), value))),
            "resources" | "allocatedResources" => {
                status.insert(field.clone(), replacing(old.get(field), value));
            }
            _ => drop(status.insert(field.clone(), value.clone())),
        }
    }
    // A pod without requests has empty `resources`, which alone are not worth a request.
    if let (None, Some(resources)) = (old.get("resources"), new.get("resources"))
        && !status.is_empty()
    {
        status.insert("resources".into(), resources.clone());
    }
    if status.contains_key("conditions") {
        // Otherwise the changed conditions move to the front.
        let all = new["conditions"].as_array().into_iter().flatten();
        let (own, foreign): (Vec<&Value>, Vec<&Value>) =
            all.partition(|one| is_owned(one["type"].as_str().unwrap_or_default(), one["reason"].as_str()));
        let order = foreign
            .into_iter()
            .chain(own)
            .map(|one| json!({"type": one["type"]}));
        status.insert("$setElementOrder/conditions".into(), order.collect());
    }
    // A field that is gone is nulled; those others own (nominatedNodeName, resize, claims) are never taken away.
    for field in [
        "reason",
        "message",
        "podIP",
        "containerStatuses",
        "initContainerStatuses",
        "ephemeralContainerStatuses",
    ] {
        if old.contains_key(field) && !new.contains_key(field) {
            status.insert(field.into(), Value::Null);
        }
    }
    (!status.is_empty()).then(|| json!({"metadata": {"uid": uid}, "status": status}))
}

/// `new`, with a null for each key at any depth that only `old` has.
fn replacing(old: Option<&Value>, new: &Value) -> Value {
    let (Some(Value::Object(old)), Value::Object(new)) = (old, new) else {
        return new.clone();
    };
    let value = |key: &String| {
        new.get(key)
            .map_or(Value::Null, |new| replacing(old.get(key), new))
    };
    old.keys()
        .chain(new.keys())
        .map(|key| (key.clone(), value(key)))
        .collect()
}

/// Equality that ignores empty objects, which servers write out (`lastState: {}`).
fn same(a: Option<&Value>, b: Option<&Value>) -> bool {
    match (a, b) {
        (Some(Value::Object(a)), Some(Value::Object(b))) => {
            let mut names = a.keys().chain(b.keys());
            names.all(|name| same(a.get(name), b.get(name)))
        }
        (Some(Value::Array(a)), Some(Value::Array(b))) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(Some(a), Some(b)))
        }
        (Some(a), Some(b)) => a == b,
        (Some(Value::Object(fields)), None) | (None, Some(Value::Object(fields))) => {
            fields.values().all(|value| same(Some(value), None))
        }
        (a, b) => a.or(b).is_none_or(Value::is_null),
    }
}

fn object(status: &PodStatus) -> Map<String, Value> {
    match serde_json::to_value(status) {
        Ok(Value::Object(map)) => map,
        _ => Map::new(),
    }
}

/// The owned conditions that changed, with removed fields nulled, and the order of all.
fn conditions(old: Option<&Value>, new: &Value) -> Option<Value> {
    let empty = vec![];
    let old = old.and_then(Value::as_array).unwrap_or(&empty);
    // The first condition of a type counts.
    let by_type: HashMap<_, _> = old.iter().rev().map(|c| (c["type"].as_str(), c)).collect();
    let mut out = Vec::new();
    for condition in new.as_array()? {
        let type_ = condition["type"].as_str().unwrap_or_default();
        if !is_owned(type_, condition["reason"].as_str()) {
            continue;
        }
        let before = by_type.get(&Some(type_)).copied();
        if before == Some(condition) {
            continue;
        }
        let mut condition = condition.clone();
        for field in ["reason", "message"] {
            if before.is_some_and(|b| b.get(field).is_some()) && condition.get(field).is_none() {
                condition[field] = Value::Null;
            }
        }
        out.push(condition);
    }
    let kept: HashSet<_> = new.as_array()?.iter().map(|c| c["type"].as_str()).collect();
    for type_ in old.iter().filter_map(|before| before["type"].as_str()) {
        if RESIZE_CONDITIONS.contains(&type_) && !kept.contains(&Some(type_)) {
            out.push(json!({"$patch": "delete", "type": type_}));
        }
    }
    (!out.is_empty()).then_some(Value::Array(out))
}

fn by_ip(old: Option<&Value>, new: &Value) -> Value {
    let mut list = new.as_array().cloned().unwrap_or_default();
    for entry in old.and_then(Value::as_array).into_iter().flatten() {
        if !list.iter().any(|e| e["ip"] == entry["ip"]) {
            list.push(json!({"$patch": "delete", "ip": entry["ip"]}));
        }
    }
    Value::Array(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_finished_resize_conditions() {
        let status = |v: Value| -> PodStatus { serde_json::from_value(v).unwrap() };
        let pending = json!({"type": "PodResizePending", "status": "True", "reason": "Deferred"});
        let old = status(json!({"conditions": [pending, {"type": "Mine", "status": "True"}]}));
        let patch = render("u", &old, &status(json!({"conditions": []}))).unwrap();
        let gone = json!([{"$patch": "delete", "type": "PodResizePending"}]);
        assert_eq!(patch["status"]["conditions"], gone);
    }

    #[test]
    fn only_differences_go_out() {
        let status = |v: Value| -> PodStatus { serde_json::from_value(v).unwrap() };
        let container = |extra: Value| {
            let mut container =
                json!({"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0});
            container
                .as_object_mut()
                .unwrap()
                .extend(extra.as_object().unwrap().clone());
            status(json!({"containerStatuses": [container]}))
        };
        let (bare, written_out) = (
            container(json!({})),
            container(json!({"lastState": {}, "resources": {}})),
        );
        assert_eq!(render("u", &written_out, &bare), None);
        let ended = json!({"lastState": {"terminated": {"exitCode": 0}}});
        assert!(render("u", &container(ended), &bare).is_some());
        let old = status(
            json!({"phase": "Pending", "podIPs": [{"ip": "1.1.1.1"}], "message": "x",
            "conditions": [{"type": "Ready", "status": "False", "reason": "R"}, {"type": "Mine", "status": "True"}]}),
        );
        assert_eq!(render("u", &old, &old), None);
        let new = status(json!({"phase": "Running", "podIPs": [{"ip": "2.2.2.2"}],
            "conditions": [{"type": "Ready", "status": "True"}, {"type": "Mine", "status": "False"}]}));
        let patch = render("u", &old, &new).unwrap();
        assert_eq!(patch["metadata"]["uid"], "u");
        assert_eq!(
            patch["status"],
            json!({"phase": "Running", "message": null,
            "$setElementOrder/conditions": [{"type": "Mine"}, {"type": "Ready"}],
            "podIPs": [{"ip": "2.2.2.2"}, {"$patch": "delete", "ip": "1.1.1.1"}],
            "conditions": [{"type": "Ready", "status": "True", "reason": null}]})
        );
    }
}
