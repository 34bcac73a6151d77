//! What goes wrong on a bad day, and how such a day is judged.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::case::{Case, Operation};
use crate::compare::{Difference, Observation, differences};

/// Fields that describe a controller's last attempt, by the path of their parent.
const HISTORY: [(&str, &str); 2] = [
    ("/status/conditions/PodScheduled", "message"),
    (
        "/metadata/annotations",
        "endpoints.kubernetes.io/last-change-trigger-time",
    ),
];

/// It begins before the step's other operations, and lasts until the next step unless its description says otherwise.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub enum Trouble {
    /// The programs get the events of a resource late. An empty name stands for all.
    LateWatch {
        resource: String,
        delay_ms: u64,
    },
    Refusal(Refusal),
    /// The programs lose their watches, and all their requests fail until shortly after the step's operations.
    ApiOutage,
    /// The programs are killed, and start again after the step's operations.
    Restart,
    /// From now on, the wall clock of Keelson's programs is this far ahead. Go's clock cannot be changed.
    Clock {
        offset_s: i64,
    },
    /// The node sends no heartbeats.
    Silent(String),
}

/// The API server refuses some writes of the programs, as it does for an admission policy or a broken webhook.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Refusal {
    pub namespace: String,
    pub method: String,
    /// Empty for every resource but events.
    pub resource: String,
    pub code: u16,
    /// Only this many are refused, rather than all.
    pub times: Option<u8>,
}

impl Refusal {
    pub fn applies_to(&self, method: &str, path: &str) -> bool {
        let rest = path.split_once(&format!("/namespaces/{}/", self.namespace));
        let is_refused = |rest: &str| rest.starts_with(&self.resource) && !rest.starts_with("events");
        self.times != Some(0) && method == self.method && rest.is_some_and(|(_, rest)| is_refused(rest))
    }
}

/// The trouble of a case in one step.
pub fn troubles(case: &Case, step: usize) -> impl Iterator<Item = &Trouble> {
    let operations = case.steps.get(step).into_iter().flatten();
    operations.filter_map(|operation| match operation {
        Operation::Trouble(trouble) => Some(trouble),
        _ => None,
    })
}

/// The differences that count after a step of a case.
pub fn judge(case: &Case, step: usize, upstream: &Observation, keelson: &Observation) -> Vec<Difference> {
    // The mark of a spared victim expires by the wall clock, and no event announces a step of that clock.
    let mut past = (0..=step).flat_map(|step| troubles(case, step));
    let has_stepped = past.any(|one| matches!(one, Trouble::Clock { .. }));
    let is_fault = |write: &&String| !(has_stepped && write.contains("stale_pod_disruption"));
    let write = keelson.slow_pass_writes.iter().find(is_fault);
    let mut found = Vec::from_iter(write.map(|write| Difference {
        object: "Controller".to_owned(),
        at: "slow pass".to_owned(),
        upstream: String::new(),
        keelson: write.clone(),
    }));
    if !case.is_bad_day {
        found.extend(differences(upstream, keelson));
        return found;
    }
    let allowed = case.removals_max.as_ref().unwrap_or(&upstream.removals);
    found.extend(excess_removals(allowed, &keelson.removals));
    if case.removals_max.is_none() || step + 1 >= case.steps.len() {
        let is_refused =
            troubles(case, step).any(|one| matches!(one, Trouble::Refusal(Refusal { times: None, .. })));
        let [mut upstream, keelson] = [upstream, keelson].map(|side| comparable(side, is_refused));
        for operation in case.steps.get(step).into_iter().flatten() {
            if let Operation::ExpectUntainted(node) = operation {
                remove_no_execute_taints(&mut upstream, node);
            }
        }
        found.extend(differences(&upstream, &keelson));
    }
    found
}

/// Each removed pod needs its own counterpart of at least its priority among the allowed ones.
fn excess_removals(allowed: &[i64], removed: &[i64]) -> Option<Difference> {
    let [allowed, removed] = [allowed, removed].map(|priorities| {
        let mut sorted = priorities.to_vec();
        sorted.sort_by(|one, other| other.cmp(one));
        sorted
    });
    let is_more_important = removed.iter().zip(&allowed).any(|(one, limit)| one > limit);
    (removed.len() > allowed.len() || is_more_important).then(|| Difference {
        object: "Pod".to_owned(),
        at: "priorities of the removed pods".to_owned(),
        upstream: format!("{allowed:?}"),
        keelson: format!("{removed:?}"),
    })
}

/// Leaves out events and the fields that tell how a state was reached. While writes are refused, statuses depend on
/// the latest retry, so only the existence of objects remains.
fn comparable(observation: &Observation, is_refused: bool) -> Observation {
    let mut objects = observation.objects.clone();
    for object in objects.values_mut().flatten() {
        if is_refused {
            *object = json!({"metadata": {"deletionTimestamp": object["metadata"]["deletionTimestamp"]}});
        }
        for (path, field) in HISTORY {
            if let Some(Value::Object(fields)) = object.pointer_mut(path) {
                fields.remove(field);
            }
        }
        if let Some(metadata) = object["metadata"].as_object_mut() {
            metadata.retain(|key, value| key != "annotations" || *value != json!({}));
        }
    }
    Observation {
        objects,
        refusals: observation.refusals.clone(),
        ..Observation::default()
    }
}

fn remove_no_execute_taints(observation: &mut Observation, node: &str) {
    for node in observation
        .objects
        .get_mut(&format!("Node/{node}"))
        .into_iter()
        .flatten()
    {
        if let Some(Value::Array(taints)) = node.pointer_mut("/spec/taints") {
            taints.retain(|taint| taint["effect"] != "NoExecute");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_fewer_or_less_important_removals() {
        for removed in [&[][..], &[100], &[100, 0], &[-10, 0]] {
            assert_eq!(excess_removals(&[0, 100], removed), None, "{removed:?}");
        }
        for removed in [&[1000][..], &[100, 100], &[-10, -10, -10]] {
            assert!(excess_removals(&[0, 100], removed).is_some(), "{removed:?}");
        }
    }
}
