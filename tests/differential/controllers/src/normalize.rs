//! Removes what differs between two runs of the same programs: times, generated names, and the effects of timing.
//!
//! Differences between the two implementations do not belong here, but in `deviations.yaml`.

use std::collections::HashMap;

use serde_json::{Map, Value, json};

use crate::case::{Case, items, text};

const UID_LENGTH: usize = 36;

/// Fields whose values the API server chooses.
const ALLOCATED: &[&str] = &["resourceVersion", "clusterIP", "clusterIPs", "nodePort", "ca.crt"];

/// Lists that upstream fills from a map or in the order of arrival.
const UNORDERED: &[&str] = &[
    "endpoints",
    "subsets",
    "addresses",
    "notReadyAddresses",
    "ports",
    "taints",
    "active",
];

/// Messages of events that report a lost race with another writer or with a cache.
const RACES: &[&str] = &[
    "the object has been modified",
    "StorageError: invalid object",
    "because it is being terminated",
];

const WAITING_FOR_VICTIMS: &str =
    " no new claims to deallocate, preemption: not eligible due to a terminating pod on the nominated node.";

/// The last word of each node's name.
pub const NODE_NAMES: [&str; 8] = [
    "node0", "node1", "node2", "node3", "node4", "node5", "node6", "node7",
];

/// Stable replacements for the generated words in a case's names.
#[derive(Default)]
pub struct Aliases(HashMap<String, String>);

impl Aliases {
    pub fn new(case: &Case) -> Self {
        let nodes = NODE_NAMES.iter().filter(|_| case.interchangeable_nodes);
        Self(nodes.map(|name| ((*name).to_owned(), "*".to_owned())).collect())
    }

    /// A random suffix becomes `*`, and a template's hash becomes the template's image.
    pub fn learn(&mut self, kind: &str, object: &Value) {
        let metadata = &object["metadata"];
        let Some((_, suffix)) = text(&metadata["name"]).rsplit_once('-') else {
            return;
        };
        let template = match kind {
            "ControllerRevision" => &object["data"]["spec"]["template"],
            "ReplicaSet" if metadata["labels"]["pod-template-hash"] == suffix => &object["spec"]["template"],
            _ => &Value::Null,
        };
        if let Some(image) = template["spec"]["containers"][0]["image"].as_str() {
            self.0.insert(suffix.to_owned(), format!("<{image}>"));
        } else if metadata["generateName"].is_string() && suffix.len() == 5 {
            self.0.insert(suffix.to_owned(), "*".to_owned());
        }
    }

    pub fn rewrite(&self, mut rest: &str) -> String {
        let mut result = String::with_capacity(rest.len());
        while let Some(first) = rest.chars().next() {
            if starts_with_uid(rest) {
                result.push_str("UID");
                rest = &rest[UID_LENGTH..];
                continue;
            }
            let length = rest.bytes().take_while(u8::is_ascii_alphanumeric).count();
            let word;
            (word, rest) = rest.split_at(length.max(first.len_utf8()));
            // A refused pod had a generated name too, which no watch showed.
            let is_refused = length == 5 && result.ends_with('-') && rest.starts_with("\" is forbidden");
            let alias = if length > 4 { self.0.get(word) } else { None };
            result.push_str(alias.map_or(if is_refused { "*" } else { word }, String::as_str));
        }
        result
    }
}

fn starts_with_uid(text: &str) -> bool {
    let is_valid = |(index, byte): (usize, &u8)| match index {
        8 | 13 | 18 | 23 => *byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    text.as_bytes()
        .get(..UID_LENGTH)
        .is_some_and(|bytes| bytes.iter().enumerate().all(is_valid))
}

fn is_time(text: &str) -> bool {
    text.ends_with('Z') && text.as_bytes().get(10) == Some(&b'T')
}

pub fn object(kind: &str, object: &Value, aliases: &Aliases) -> Value {
    let mut result = value("", object, aliases, &object["metadata"]["generation"]);
    // The number of writes depends on how many changes a controller sees at once.
    if let Some(metadata) = result["metadata"].as_object_mut() {
        metadata.remove("generation");
    }
    // Any pod's deletion may cause a retry, which adds that the preemptor is waiting for its victims.
    if result["status"]["nominatedNodeName"].is_string()
        && let Some(Value::String(message)) = result.pointer_mut("/status/conditions/PodScheduled/message")
    {
        *message = message.replace(WAITING_FOR_VICTIMS, "");
    }
    // These times follow from the schedule.
    if kind == "CronJob" && result["status"].is_object() {
        result["status"]["lastScheduleTime"] = object["status"]["lastScheduleTime"].clone();
    }
    result
}

fn value(key: &str, input: &Value, aliases: &Aliases, generation: &Value) -> Value {
    match input {
        _ if ALLOCATED.contains(&key) && input != "None" => json!("*"),
        _ if key == "observedGeneration" => json!(if input == generation {
            "current"
        } else {
            "outdated"
        }),
        Value::String(text) if is_time(text) => json!("TIME"),
        Value::String(text) => Value::String(aliases.rewrite(text)),
        Value::Array(list) => {
            let mut list: Vec<Value> = list
                .iter()
                .map(|item| value("", item, aliases, generation))
                .collect();
            if key == "conditions" {
                return Value::Object(
                    list.into_iter()
                        .map(|item| (text(&item["type"]).to_owned(), item))
                        .collect(),
                );
            }
            if UNORDERED.contains(&key) {
                list.sort_by_cached_key(Value::to_string);
            }
            Value::Array(list)
        }
        Value::Object(fields) => {
            let mut result = Map::new();
            for (key, field) in fields.iter().filter(|(_, field)| !field.is_null()) {
                result.insert(aliases.rewrite(key), value(key, field, aliases, generation));
            }
            Value::Object(result)
        }
        other => other.clone(),
    }
}

/// A sort key made of what the test and the pod's template determine.
pub fn pod_order(pod: &Value, aliases: &Aliases) -> String {
    let (metadata, status) = (&pod["metadata"], &pod["status"]);
    let parts = [
        &metadata["name"],
        &pod["spec"]["containers"][0]["image"],
        &pod["spec"]["nodeName"],
        &status["phase"],
        &status["message"],
        &status["containerStatuses"][0]["restartCount"],
        &metadata["finalizers"],
        &metadata["annotations"],
        &metadata["labels"]["app"],
    ];
    aliases.rewrite(&parts.map(Value::to_string).concat())
}

/// `TYPE REASON SOURCE: MESSAGE`, or nothing if the event only reports a race.
pub fn event(event: &Value, aliases: &Aliases) -> Option<String> {
    let message = text(&event["message"]).trim_start_matches("(combined from similar events): ");
    if RACES.iter().any(|race| message.contains(race)) {
        return None;
    }
    let reason = text(&event["reason"]);
    let message = match reason {
        // A rollout reaches the same sizes in one or several moves, depending on timing.
        "ScalingReplicaSet" => message.split(" from ").next().unwrap_or_default(),
        // The pod's condition has the latest message. The number of attempts depends on timing.
        "FailedScheduling" => "",
        _ => message,
    };
    let source = event_source(event);
    Some(format!(
        "{} {reason} {source}: {}",
        text(&event["type"]),
        aliases.rewrite(message)
    ))
}

/// The component that sent an event.
pub fn event_source(event: &Value) -> &str {
    let names = [&event["source"]["component"], &event["reportingComponent"]].map(text);
    names
        .into_iter()
        .find(|name| !name.is_empty())
        .unwrap_or_default()
}

/// Whether a pod has a condition with the status True.
pub fn has_condition(pod: &Value, name: &str) -> bool {
    items(&pod["status"]["conditions"])
        .iter()
        .any(|one| one["type"] == name && one["status"] == "True")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_generated_words_and_nothing_else() {
        let mut aliases = Aliases::default();
        let template = json!({"spec": {"containers": [{"image": "v1"}]}});
        let labels = json!({"pod-template-hash": "5d8f7c"});
        let set =
            json!({"metadata": {"name": "web-5d8f7c", "labels": labels}, "spec": {"template": template}});
        aliases.learn("ReplicaSet", &set);
        aliases.learn(
            "Pod",
            &json!({"metadata": {"name": "web-5d8f7c-x2k9p", "generateName": "web-5d8f7c-"}}),
        );
        aliases.learn("Pod", &json!({"metadata": {"name": "web-fixed"}}));
        assert_eq!(
            aliases.rewrite("web-5d8f7c-x2k9p, web-fixed é pvc-0b7e3c52-1f0a-4c55-9d1e-3a2b1c0d9e8f"),
            "web-<v1>-*, web-fixed é pvc-UID"
        );
    }
}
