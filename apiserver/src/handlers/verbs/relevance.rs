//! Which changes of Nodes and pods matter to the programs of other nodes, which ask for these with a header.
//!
//! Every node watches all Nodes, so without this rule the kubelets' periodic reports would cost the square of the
//! nodes. The objects that are sent stay whole.

use keelson_base::headers::{RELEVANT_CHANGES, WATCH_CHANGES};
use keelson_machinery::Value;

use super::Target;
use super::pod_summary::summarize;
use crate::cache::Entry;
use crate::cache::entry::Relevance;
use crate::request::context::Context;

/// The annotation with the report of a node's agent, and the only field of it that other nodes read.
const REPORT: &str = "/metadata/annotations/keelson.io~1status";
const PROBE_ADDRESSES: &str = "probeAddresses";
/// The fields of a Node that do not matter. Any other field does, also one that a later version adds.
const IGNORED: [(&str, &[&str]); 2] = [
    ("metadata", &["resourceVersion", "managedFields"]),
    ("status", &["images", "volumesInUse", "volumesAttached"]),
];

/// The rule that this watch asks for, if its resource has one.
pub(super) fn requested(context: &Context, target: &Target) -> Option<Relevance> {
    let asked = context.parts.headers.get(WATCH_CHANGES)?;
    if asked.as_bytes() != RELEVANT_CHANGES.as_bytes() || target.served.api_version != "v1" {
        return None;
    }
    if context.info.resource == "nodes" {
        Some(node_differs)
    } else if context.info.resource == "pods" {
        Some(pod_differs)
    } else {
        None
    }
}

fn pod_differs(old: &Entry, new: &Entry) -> bool {
    summarize(&old.value()) != summarize(&new.value())
}

fn node_differs(old: &Entry, new: &Entry) -> bool {
    let read = |entry: &Entry| serde_json::from_slice(&entry.json()).ok().map(reduce_node);
    read(old).zip(read(new)).is_none_or(|(old, new)| old != new)
}

fn reduce_node(mut node: Value) -> Value {
    for (part, names) in IGNORED {
        if let Some(fields) = node.get_mut(part).and_then(Value::as_object_mut) {
            fields.retain(|name, _| !names.contains(&name.as_str()));
        }
    }
    let conditions = node
        .pointer_mut("/status/conditions")
        .and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
        condition.retain(|name, _| matches!(name.as_str(), "type" | "status"));
    }
    if let Some(report) = node.pointer_mut(REPORT) {
        let parsed: Value = serde_json::from_str(report.as_str().unwrap_or_default()).unwrap_or_default();
        *report = parsed[PROBE_ADDRESSES].clone();
    }
    node
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cache::text::Interner;
    use crate::storage::codec;

    #[test]
    fn only_the_summary_of_a_pod_matters() {
        let pod = |revision: i64, address: &str, message: &str| {
            let pod = json!({"metadata": {"name": "a"}, "status": {"podIP": address, "message": message}});
            let served = codec::with_revision(pod.to_string().as_bytes(), revision).unwrap();
            let no_fields: &[(&str, String)] = &[];
            Entry::new("ns/a", revision, served, no_fields, false, &Interner::default())
        };
        let old = pod(1, "10.244.0.2", "a");
        assert!(!pod_differs(&old, &pod(2, "10.244.0.2", "b")));
        assert!(pod_differs(&old, &pod(2, "10.244.0.3", "a")));
    }

    #[test]
    fn routine_reports_of_a_node_do_not_matter() {
        let report = |text: &str| json!({"keelson.io/status": text});
        let node = json!({
            "metadata": {
                "resourceVersion": "1", "labels": {},
                "annotations": report(r#"{"probeAddresses": ["10.244.1.254"], "validUntil": "a"}"#),
            },
            "spec": {"podCIDR": "10.244.1.0/24"},
            "status": {
                "addresses": [], "images": [], "volumesInUse": [],
                "conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": "a"}],
            },
        });
        let renewed = report(r#"{"probeAddresses": ["10.244.1.254"], "validUntil": "b"}"#);
        let mut with_key = renewed.clone();
        with_key["keelson.io/wireguard-key"] = "key".into();
        for (path, value, matters) in [
            ("/metadata/resourceVersion", json!("2"), false),
            ("/metadata/annotations", renewed, false),
            ("/status/conditions/0/lastHeartbeatTime", json!("b"), false),
            ("/status/images", json!([{"sizeBytes": 1}]), false),
            ("/status/volumesInUse", json!(["a"]), false),
            ("/metadata/annotations", with_key, true),
            ("/metadata/annotations", report("{}"), true),
            ("/metadata/annotations", report("[damaged"), true),
            ("/metadata/labels", json!({"a": "b"}), true),
            ("/spec/podCIDR", json!("10.244.2.0/24"), true),
            ("/status/addresses", json!([{"address": "192.0.2.1"}]), true),
            ("/status/conditions/0/status", json!("Unknown"), true),
            ("/status", json!(7), true),
        ] {
            let mut changed = node.clone();
            *changed.pointer_mut(path).unwrap() = value;
            assert_eq!(
                reduce_node(changed) != reduce_node(node.clone()),
                matters,
                "{path}"
            );
        }
    }
}
