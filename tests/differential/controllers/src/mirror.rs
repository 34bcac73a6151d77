//! A copy of every case's objects, kept up to date by watches.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde_json::Value;

use crate::api::Api;
use crate::case::{Case, Kind, items, text};
use crate::compare::Observation;
use crate::kubelet::is_finished;
use crate::normalize::{self, Aliases};

/// An event recorder drops an object's events of one type beyond this number, and which ones depends on timing.
const EVENT_BURST: i64 = 25;

#[derive(Default)]
pub struct Mirror {
    /// Counts changes other than the repetition of an event, also with another generated name.
    pub changes: u64,
    /// The object of the latest counted change.
    pub latest: String,
    cases: HashMap<String, CaseObjects>,
}

#[derive(Default)]
struct CaseObjects {
    aliases: Aliases,
    /// By kind and name.
    objects: BTreeMap<(&'static str, String), Value>,
    /// By name and message, because a recorder reuses one object for similar events. They are never removed.
    events: BTreeMap<(String, String), Value>,
    /// The normalized events by the UID of their subject.
    seen: HashSet<(String, Option<String>)>,
    /// The priorities of the removed pods, by UID.
    removals: HashMap<String, i64>,
}

impl Mirror {
    pub fn new(cases: &[Case]) -> Self {
        let entry = |case: &Case| {
            let objects = CaseObjects {
                aliases: Aliases::new(case),
                ..CaseObjects::default()
            };
            (case.name.clone(), objects)
        };
        Self {
            cases: cases.iter().map(entry).collect(),
            ..Self::default()
        }
    }

    fn apply(&mut self, kind: &'static str, deleted: bool, mut object: Value) {
        let subject = &object[if kind == "Event" {
            "involvedObject"
        } else {
            "metadata"
        }];
        let Some(case) = self.cases.get_mut(case_name(subject)) else {
            return;
        };
        let name = text(&object["metadata"]["name"]).to_owned();
        let label = format!("{kind}/{name} of {}", case_name(subject));
        object["metadata"]["managedFields"] = Value::Null;
        if kind == "Event" {
            // The new version's count includes the earlier ones.
            let earlier = case.events.iter_mut().filter(|((other, _), _)| *other == name);
            earlier.for_each(|(_, event)| event["count"] = 0.into());
            let key = (name, text(&object["message"]).to_owned());
            let subject = text(&object["involvedObject"]["uid"]).to_owned();
            if case
                .seen
                .insert((subject, normalize::event(&object, &case.aliases)))
            {
                self.changes += 1;
                self.latest = format!("{label}: {}", key.1);
            }
            case.events.insert(key, object);
            return;
        }
        self.changes += 1;
        self.latest = label;
        case.aliases.learn(kind, &object);
        let is_removed = deleted || object["metadata"]["deletionTimestamp"].is_string();
        if kind == "Pod" && is_removed && object["spec"]["nodeName"].is_string() && !is_finished(&object) {
            let priority = object["spec"]["priority"].as_i64().unwrap_or_default();
            case.removals
                .insert(text(&object["metadata"]["uid"]).to_owned(), priority);
        }
        if deleted {
            case.objects.remove(&(kind, name));
        } else {
            case.objects.insert((kind, name), object);
        }
    }

    /// The case's pods, in an order that does not depend on generated names.
    pub fn pods(&self, case: &str) -> Vec<Value> {
        let case = &self.cases[case];
        let pods = case.objects.iter().filter(|((kind, _), _)| *kind == "Pod");
        let mut pods: Vec<Value> = pods.map(|(_, pod)| pod.clone()).collect();
        pods.sort_by_cached_key(|pod| normalize::pod_order(pod, &case.aliases));
        pods
    }

    pub fn observe(&self, case: &str) -> Observation {
        let case = &self.cases[case];
        let mut observation = Observation {
            removals: case.removals.values().copied().collect(),
            ..Observation::default()
        };
        for ((kind, name), object) in &case.objects {
            let mut key = format!("{kind}/{}", case.aliases.rewrite(name));
            // These get their own key, so that a deviation can name them.
            if *kind == "EndpointSlice"
                && items(&object["ports"]).is_empty()
                && !items(&object["endpoints"]).is_empty()
            {
                key.push_str(" without ports");
            }
            observation
                .objects
                .entry(key)
                .or_default()
                .push(normalize::object(kind, object, &case.aliases));
        }
        let mut counts = HashMap::<(&str, String), (String, i64)>::new();
        for event in case.events.values() {
            let involved = &event["involvedObject"];
            let subject = format!(
                "{}/{}",
                text(&involved["kind"]),
                case.aliases.rewrite(text(&involved["name"]))
            );
            let limited = format!("{} {}", text(&event["type"]), normalize::event_source(event));
            let count = counts
                .entry((text(&involved["uid"]), limited))
                .or_insert((subject.clone(), 0));
            count.1 += event["count"].as_i64().unwrap_or(1);
            if let Some(line) = normalize::event(event, &case.aliases) {
                observation.events.entry(subject).or_default().insert(line);
            }
        }
        for ((_, limited), (subject, count)) in counts {
            if count >= EVENT_BURST {
                observation.throttled.entry(subject).or_default().insert(limited);
            }
        }
        observation
    }

    pub fn rewrite(&self, case: &str, text: &str) -> String {
        self.cases[case].aliases.rewrite(text)
    }
}

/// The namespace, or the first two words of a cluster-scoped object's name.
fn case_name(metadata: &Value) -> &str {
    let name = text(&metadata["name"]);
    match text(&metadata["namespace"]) {
        "" => name
            .match_indices('-')
            .nth(1)
            .map_or(name, |(end, _)| &name[..end]),
        namespace => namespace,
    }
}

/// Applies all changes of a kind to the mirror. Returns only with an error.
pub async fn watch(api: Api, kind: &'static Kind, mirror: Arc<Mutex<Mirror>>) -> Result<()> {
    let mut version = "0".to_owned();
    // The server ends a watch whose reader falls behind.
    loop {
        let path = format!("{}?watch=true&resourceVersion={version}", kind.path(None));
        let response = api.open("GET", &path, &Value::Null).await?;
        ensure!(
            response.status().is_success(),
            "GET {path}: {}",
            response.status()
        );
        let mut body = response.into_body();
        let mut buffer = Vec::new();
        while let Some(Ok(frame)) = body.frame().await {
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            let mut lines = serde_json::Deserializer::from_slice(&buffer).into_iter::<Value>();
            while let Some(Ok(mut change)) = lines.next() {
                let object = change["object"].take();
                if change["type"] == "ERROR" {
                    bail!("GET {path}: {object}");
                }
                text(&object["metadata"]["resourceVersion"]).clone_into(&mut version);
                mirror
                    .lock()
                    .apply(kind.name, change["type"] == "DELETED", object);
            }
            let complete = lines.byte_offset();
            buffer.drain(..complete);
        }
    }
}
