//! The writes and events of the node lifecycle controller. Pure.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_controller::{Action, Note, Verb};
use keelson_rules::taints::{self, NO_EXECUTE, NO_SCHEDULE};
use serde_json::json;

use super::health;
use crate::pod_cache::CachedPod;
use crate::pods;

pub(super) fn reference(node: &Node) -> ObjectReference {
    ObjectReference {
        resource_version: None,
        ..keelson_client::events::reference(node)
    }
}

/// A patch, because the cached node lacks its images. It fails if the node has changed.
pub(super) fn conditions(node: &Node) -> Action {
    let conditions = node.status.as_ref().map(|status| &status.conditions);
    let version = &node.metadata.resource_version;
    let patch = json!({"metadata": {"resourceVersion": version}, "status": {"conditions": conditions}});
    Action::patch(Verb::MergePatch, node, patch).to_subresource("status")
}

pub(super) fn not_ready_event(node: &Node) -> Note {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let mut note = Note::normal(
        node,
        "NodeNotReady",
        format!("Node {name} status is now: NodeNotReady"),
    );
    note.object = reference(node);
    note
}

/// Gives the node its labels, the NoSchedule taints of its conditions, and the NoExecute taint with this key, if any.
pub(super) fn taints_and_labels(node: &Node, no_execute: Option<&str>, now: Timestamp) -> Option<Action> {
    let no_schedule = health::no_schedule(node)
        .into_iter()
        .map(|key| (key, NO_SCHEDULE));
    let mut wanted = Vec::<(&str, &str)>::from_iter(no_schedule);
    wanted.extend(no_execute.map(|key| (key, NO_EXECUTE)));
    let mut after = taints::of_node(node).to_vec();
    after.retain(|taint| !health::is_managed(taint) || wanted.contains(&(&taint.key, &taint.effect)));
    for (key, effect) in wanted {
        if !after
            .iter()
            .any(|taint| taint.key == key && taint.effect == effect)
        {
            after.push(taints::taint(key, effect, Some(now)));
        }
    }
    let mut updated = health::labelled(node);
    if after != taints::of_node(node) {
        let spec = updated
            .get_or_insert_with(|| node.clone())
            .spec
            .get_or_insert_default();
        spec.taints = (!after.is_empty()).then_some(after);
    }
    updated.as_ref().map(Action::update)
}

/// Marks the ready pods of a node as not ready, so that Services drop them.
///
/// Strategic patches in name order are sent concurrently, so that no endpoint waits for the writes of the others.
pub(super) fn pods_not_ready(on_node: &[Arc<CachedPod>], now: Timestamp) -> Vec<Action> {
    let ready = on_node.iter().filter(|pod| pods::is_ready(pod));
    let mut actions: Vec<Action> = ready.map(|pod| pod_not_ready(pod, now)).collect();
    actions.sort_by(|a, b| a.target.name.cmp(&b.target.name));
    actions
}

fn pod_not_ready(pod: &CachedPod, now: Timestamp) -> Action {
    let patch = json!({
        "metadata": {"resourceVersion": pod.identity.resource_version},
        "status": {"conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": Time(now)}]},
    });
    Action::patch(Verb::StrategicPatch, pod, patch)
        .to_subresource("status")
        .on_success(Note::warning(pod, "NodeNotReady", "Node is not ready"))
        .tolerating(&[404])
}
