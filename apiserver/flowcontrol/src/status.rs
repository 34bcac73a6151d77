//! The `Dangling` condition of a FlowSchema.

use std::sync::Arc;

use serde_json::{Value, json};

/// The schema with a condition that says whether its priority level is among `levels`; `None` if it already has it.
/// `now` is an RFC 3339 time.
pub fn with_dangling_condition(schema: &Value, levels: &[Arc<Value>], now: &str) -> Option<Value> {
    let level = &schema.get("spec")?["priorityLevelConfiguration"]["name"];
    let (status, reason, ending) = match levels.iter().any(|known| known["metadata"]["name"] == *level) {
        true => ("False", "Found", "and it exists"),
        false => ("True", "NotFound", "but there is no such object"),
    };
    let message =
        format!("This FlowSchema references the PriorityLevelConfiguration object named {level} {ending}");
    let mut conditions = schema["status"]["conditions"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    if conditions
        .iter()
        .any(|old| old["type"] == "Dangling" && old["status"] == status && old["message"] == message)
    {
        return None;
    }
    conditions.retain(|old| old["type"] != "Dangling");
    conditions.push(json!({
        "type": "Dangling", "status": status, "reason": reason, "message": message, "lastTransitionTime": now,
    }));
    let mut updated = schema.clone();
    updated["status"] = json!({"conditions": conditions});
    Some(updated)
}
