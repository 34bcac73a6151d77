//! The `binding` subresource: a scheduler's decision written into a pod.

use keelson_machinery::{Cursor, FieldErrors, GroupKind, GroupResource, Status, Value, meta, names};
use serde_json::json;

use crate::{check, set};

/// What upstream names in the conflicts of a binding.
const PODS: GroupResource = GroupResource::new("", "pods/binding");

/// Errors of the Binding itself.
pub fn validate(binding: &Value) -> FieldErrors {
    let mut e = FieldErrors::default();
    // Both are copied into the pod.
    let metadata = Cursor::root(binding).child("metadata");
    check::labels(&mut e, &metadata.child("labels"));
    check::annotations(&mut e, &metadata.child("annotations"));
    let target = Cursor::root(binding).child("target");
    if !["", "Node"].contains(&target.child("kind").str()) {
        e.not_supported(
            target.child("kind").path(),
            target.child("kind").str(),
            &["Node", "<empty>"],
        );
    }
    check::required_name(&mut e, &target.child("name"), names::is_dns1123_subdomain);
    e
}

/// The pod bound to the Binding's node; annotations and labels of the Binding are merged in. `now` is RFC 3339.
///
/// Refused where the pod is another one, changed, being deleted, gated or already bound.
pub fn bind(pod: &Value, binding: &Value, now: &str) -> Result<Value, Status> {
    let errors = validate(binding);
    let name = meta::name(pod);
    if !errors.is_empty() {
        return Err(Status::invalid(&GroupKind::new("", "Binding"), name, &errors));
    }
    let conflict = |why: String| Err(Status::conflict(&PODS, name, &why));
    let node = binding["target"]["name"].as_str().unwrap_or("");
    for (what, wanted, actual) in [
        ("UID", meta::uid(binding), meta::uid(pod)),
        (
            "ResourceVersion",
            meta::resource_version(binding),
            meta::resource_version(pod),
        ),
    ] {
        if !wanted.is_empty() && wanted != actual {
            return conflict(format!(
                "Precondition failed: {what} in precondition: {wanted}, {what} in object meta: {actual}"
            ));
        }
    }
    if meta::deletion_timestamp(pod).is_some() {
        return conflict(format!(
            "pod {name} is being deleted, cannot be assigned to a host"
        ));
    }
    if let Some(current) = pod["spec"]["nodeName"].as_str().filter(|node| !node.is_empty()) {
        return conflict(format!("pod {name} is already assigned to node {current:?}"));
    }
    if pod["spec"]["schedulingGates"]
        .as_array()
        .is_some_and(|gates| !gates.is_empty())
    {
        return conflict(format!("pod {name} has non-empty .spec.schedulingGates"));
    }
    let (pod, mut errors) = (bound(pod, binding, node, now), FieldErrors::default());
    // Together with the pod's own, the annotations may be too large.
    if !set::is_zero(&binding["metadata"]["annotations"]) {
        check::annotations(
            &mut errors,
            &Cursor::root(&pod).child("metadata").child("annotations"),
        );
    }
    if !errors.is_empty() {
        return Err(Status::invalid(&GroupKind::new("", "Binding"), name, &errors));
    }
    Ok(pod)
}

fn bound(pod: &Value, binding: &Value, node: &str, now: &str) -> Value {
    let mut pod = pod.clone();
    set::put(set::object(&mut pod, "spec"), "nodeName", node);
    for list in ["annotations", "labels"] {
        let added = binding["metadata"][list].as_object().cloned().unwrap_or_default();
        for (key, value) in added {
            set::put(set::object(set::object(&mut pod, "metadata"), list), &key, value);
        }
    }
    let status = set::object(&mut pod, "status");
    set::remove(status, "nominatedNodeName");
    set::absent(status, "conditions", json!([]));
    let scheduled = json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null,
        "lastTransitionTime": now});
    if let Some(conditions) = status["conditions"].as_array_mut() {
        match conditions.iter_mut().find(|c| c["type"] == "PodScheduled") {
            Some(condition) => *condition = scheduled,
            None => conditions.push(scheduled),
        }
    }
    pod
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_bound_once() {
        let pod = json!({"metadata": {"name": "p", "uid": "u"}, "spec": {}});
        let binding = json!({"metadata": {"name": "p", "uid": "u", "annotations": {"a": "b"}},
            "target": {"kind": "Node", "name": "n1"}});
        let bound = bind(&pod, &binding, "2026-01-01T00:00:00Z").unwrap();
        assert_eq!(bound["spec"]["nodeName"], "n1");
        assert_eq!(bound["metadata"]["annotations"]["a"], "b");
        assert_eq!(bound["status"]["conditions"][0]["type"], "PodScheduled");
        assert_eq!(
            bind(&bound, &binding, "2026-01-01T00:00:00Z")
                .unwrap_err()
                .message,
            "Operation cannot be fulfilled on pods/binding \"p\": pod p is already assigned to node \"n1\""
        );
    }

    #[test]
    fn bad_bindings() {
        assert_eq!(
            validate(&json!({"target": {"kind": "Pod"}})).to_string(),
            "[target.kind: Unsupported value: \"Pod\": supported values: \"Node\", \"<empty>\", \
             target.name: Required value]"
        );
    }

    #[test]
    fn resource_version_of_a_binding_is_a_precondition() {
        let pod = json!({"metadata": {"name": "p", "resourceVersion": "7"}, "spec": {}});
        let at = |version: &str| {
            let binding = json!({"metadata": {"resourceVersion": version}, "target": {"name": "n1"}});
            bind(&pod, &binding, "2026-01-01T00:00:00Z")
        };
        assert_eq!(at("6").unwrap_err().code, 409);
        assert!(at("7").is_ok());
    }

    #[test]
    fn refuses_metadata_that_would_make_the_pod_invalid() {
        let large = "x".repeat(200 << 10);
        let pod = json!({"metadata": {"name": "p", "annotations": {"own": large}}, "spec": {}});
        for metadata in [
            json!({"labels": {"bad key": "x"}}),
            json!({"annotations": {"bad key": "x"}}),
            json!({"annotations": {"more": large}}),
        ] {
            let binding = json!({"metadata": metadata, "target": {"name": "n1"}});
            assert_eq!(
                bind(&pod, &binding, "2026-01-01T00:00:00Z").unwrap_err().code,
                422
            );
        }
    }
}
