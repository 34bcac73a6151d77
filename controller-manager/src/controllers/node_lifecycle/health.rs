//! A node's conditions, and the taints and labels derived from them.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_rules::taints::{self, NO_EXECUTE, NO_SCHEDULE};

fn condition<'a>(node: &'a Node, type_: &str) -> Option<&'a NodeCondition> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|c| c.type_ == type_)
}

/// Status of the Ready condition; "Unknown" when there is none.
pub(in crate::controllers) fn ready(node: &Node) -> &str {
    condition(node, "Ready").map_or("Unknown", |c| c.status.as_str())
}

/// Whether the node has a Ready condition. One without it is starting.
pub(super) fn has_posted(node: &Node) -> bool {
    condition(node, "Ready").is_some()
}

/// Whether the node itself posted its status between two versions.
pub(super) fn posted(old: &Node, new: &Node) -> bool {
    let heartbeat = |node: &Node| condition(node, "Ready").and_then(|c| c.last_heartbeat_time.clone());
    heartbeat(old) != heartbeat(new)
        || old.status.as_ref().map(|s| &s.node_info) != new.status.as_ref().map(|s| &s.node_info)
}

/// The node with all conditions Unknown; `None` when they are already.
pub(super) fn with_unknown_conditions(node: &Node, now: Timestamp) -> Option<Node> {
    let mut updated = node.clone();
    let conditions = updated
        .status
        .get_or_insert_default()
        .conditions
        .get_or_insert_default();
    let mut changed = false;
    for type_ in ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"] {
        match conditions.iter_mut().find(|c| c.type_ == type_) {
            None => conditions.push(NodeCondition {
                type_: type_.to_owned(),
                status: "Unknown".to_owned(),
                reason: Some("NodeStatusNeverUpdated".to_owned()),
                message: Some("Kubelet never posted node status.".to_owned()),
                last_heartbeat_time: node.metadata.creation_timestamp.clone(),
                last_transition_time: Some(Time(now)),
            }),
            Some(standing) if standing.status != "Unknown" => {
                standing.status = "Unknown".to_owned();
                standing.reason = Some("NodeStatusUnknown".to_owned());
                standing.message = Some("Kubelet stopped posting node status.".to_owned());
                standing.last_transition_time = Some(Time(now));
            }
            Some(_) => continue,
        }
        changed = true;
    }
    changed.then_some(updated)
}

/// The keys of the NoSchedule taints that the node's conditions require.
pub(super) fn no_schedule(node: &Node) -> Vec<&'static str> {
    let mut keys = Vec::new();
    if node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true) {
        keys.push(taints::UNSCHEDULABLE);
    }
    keys.extend(no_execute(node));
    let pressures = [
        ("MemoryPressure", taints::MEMORY_PRESSURE),
        ("DiskPressure", taints::DISK_PRESSURE),
        ("PIDPressure", taints::PID_PRESSURE),
        ("NetworkUnavailable", taints::NETWORK_UNAVAILABLE),
    ];
    let on = |type_: &str| condition(node, type_).is_some_and(|c| c.status == "True");
    keys.extend(
        pressures
            .into_iter()
            .filter(|(type_, _)| on(type_))
            .map(|(_, key)| key),
    );
    keys
}

/// The key of the NoExecute taint that the Ready condition requires.
pub(super) fn no_execute(node: &Node) -> Option<&'static str> {
    match condition(node, "Ready")?.status.as_str() {
        "False" => Some(taints::NOT_READY),
        "Unknown" => Some(taints::UNREACHABLE),
        _ => None,
    }
}

/// Whether this is one of the two NoExecute taints of unready nodes.
pub(in crate::controllers) fn is_readiness_taint(taint: &Taint) -> bool {
    taint.effect == NO_EXECUTE && matches!(taint.key.as_str(), taints::NOT_READY | taints::UNREACHABLE)
}

/// Whether this controller adds and removes the taint.
pub(super) fn is_managed(taint: &Taint) -> bool {
    let is_of_condition = matches!(
        taint.key.as_str(),
        taints::NOT_READY
            | taints::UNREACHABLE
            | taints::UNSCHEDULABLE
            | taints::MEMORY_PRESSURE
            | taints::DISK_PRESSURE
            | taints::PID_PRESSURE
            | taints::NETWORK_UNAVAILABLE
    );
    (is_of_condition && taint.effect == NO_SCHEDULE) || is_readiness_taint(taint)
}

/// The node with its beta OS and architecture labels set from the stable ones; `None` if they match.
pub(super) fn labelled(node: &Node) -> Option<Node> {
    let mut labels = node.metadata.labels.clone()?;
    let pairs = [
        ("kubernetes.io/os", "beta.kubernetes.io/os"),
        ("kubernetes.io/arch", "beta.kubernetes.io/arch"),
    ];
    for (stable, beta) in pairs {
        if let Some(value) = labels.get(stable).cloned() {
            labels.insert(beta.to_owned(), value);
        }
    }
    if Some(&labels) == node.metadata.labels.as_ref() {
        return None;
    }
    let mut updated = node.clone();
    updated.metadata.labels = Some(labels);
    Some(updated)
}
