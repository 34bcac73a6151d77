//! Observations of a settled case, and the differences between two of them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Observation {
    /// By `Kind/name`. Objects with generated names share a key.
    pub objects: BTreeMap<String, Vec<Value>>,
    /// The distinct events so far, by `Kind/name` of their subject.
    pub events: BTreeMap<String, BTreeSet<String>>,
    /// By subject, the `TYPE SOURCE` pairs with so many events that the recorder may have dropped some.
    pub throttled: BTreeMap<String, BTreeSet<String>>,
    /// The step's requests that the API server refused.
    pub refusals: Vec<String>,
    /// The priorities of the pods that were deleted so far while they ran on a node.
    pub removals: Vec<i64>,
    /// What Keelson's slow pass has written so far. Each write shows that a trigger is missing.
    pub slow_pass_writes: Vec<String>,
}

impl Observation {
    fn may_have_dropped(&self, subject: &str, line: &str) -> bool {
        let mut words = line.split([' ', ':']);
        let (type_, source) = (words.next().unwrap_or_default(), words.nth(1).unwrap_or_default());
        self.throttled
            .get(subject)
            .is_some_and(|pairs| pairs.contains(&format!("{type_} {source}")))
    }
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Difference {
    /// `Kind/name`.
    pub object: String,
    /// A path in the object, `count`, `event REASON` or `refusals`.
    pub at: String,
    /// Empty if only the other side has a value.
    pub upstream: String,
    pub keelson: String,
}

pub fn differences(upstream: &Observation, keelson: &Observation) -> Vec<Difference> {
    let mut found = Vec::new();
    let mut add = |object: &str, (at, upstream, keelson)| {
        found.push(Difference {
            object: object.to_owned(),
            at,
            upstream,
            keelson,
        });
    };
    if upstream.refusals != keelson.refusals {
        add(
            "Request",
            (
                "refusals".to_owned(),
                upstream.refusals.join("; "),
                keelson.refusals.join("; "),
            ),
        );
    }
    for key in keys(&upstream.objects, &keelson.objects) {
        let [left, right] =
            [upstream, keelson].map(|side| side.objects.get(key).map_or(&[][..], Vec::as_slice));
        compare_groups(left, right)
            .into_iter()
            .for_each(|one| add(key, one));
    }
    for key in keys(&upstream.events, &keelson.events) {
        let [mut left, mut right] =
            [upstream, keelson].map(|side| side.events.get(key).cloned().unwrap_or_default());
        right.retain(|line| left.contains(line) || !upstream.may_have_dropped(key, line));
        left.retain(|line| right.contains(line) || !keelson.may_have_dropped(key, line));
        compare_events(&left, &right)
            .into_iter()
            .for_each(|one| add(key, one));
    }
    found
}

/// A location and both sides' text.
type Mismatch = (String, String, String);

fn keys<'a, T>(left: &'a BTreeMap<String, T>, right: &'a BTreeMap<String, T>) -> BTreeSet<&'a String> {
    left.keys().chain(right.keys()).collect()
}

/// Compares objects that share a name, pairing each with the most similar one of the other side.
fn compare_groups(left: &[Value], right: &[Value]) -> Vec<Mismatch> {
    if left.len() != right.len() {
        return vec![(
            "count".to_owned(),
            left.len().to_string(),
            right.len().to_string(),
        )];
    }
    let mut unpaired: Vec<&Value> = right.iter().collect();
    let mut changed = Vec::new();
    for object in left {
        match unpaired.iter().position(|other| *other == object) {
            Some(index) => drop(unpaired.swap_remove(index)),
            None => changed.push(object),
        }
    }
    let mut pairs = Vec::new();
    for (left_index, left) in changed.iter().enumerate() {
        for (right_index, right) in unpaired.iter().enumerate() {
            let mut mismatches = Vec::new();
            compare_values("", left, right, &mut mismatches);
            pairs.push((left_index, right_index, mismatches));
        }
    }
    pairs.sort_by_key(|(_, _, mismatches)| std::cmp::Reverse(mismatches.len()));
    let mut found = Vec::new();
    while let Some((left_index, right_index, mismatches)) = pairs.pop() {
        pairs.retain(|pair| pair.0 != left_index && pair.1 != right_index);
        found.extend(mismatches);
    }
    found
}

fn compare_values(path: &str, left: &Value, right: &Value, found: &mut Vec<Mismatch>) {
    match (left, right) {
        _ if left == right => {}
        (Value::Object(fields), other) | (other, Value::Object(fields))
            if other.is_object() || (other.is_null() && !fields.is_empty()) =>
        {
            let names = [left, right]
                .into_iter()
                .filter_map(Value::as_object)
                .flat_map(|fields| fields.keys());
            for name in names.collect::<BTreeSet<_>>() {
                compare_values(&format!("{path}/{name}"), &left[name], &right[name], found);
            }
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            for (index, (left, right)) in left.iter().zip(right).enumerate() {
                compare_values(&format!("{path}/{index}"), left, right, found);
            }
        }
        _ => found.push((path.to_owned(), render(left), render(right))),
    }
}

fn render(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) if !text.is_empty() => text.clone(),
        other => other.to_string(),
    }
}

/// Pairs the events that only one side has by their reason.
fn compare_events(left: &BTreeSet<String>, right: &BTreeSet<String>) -> Vec<Mismatch> {
    let mut by_reason = BTreeMap::<&str, [Vec<&String>; 2]>::new();
    for (side, lines) in [left.difference(right), right.difference(left)]
        .into_iter()
        .enumerate()
    {
        for line in lines {
            by_reason
                .entry(line.split(' ').nth(1).unwrap_or_default())
                .or_default()[side]
                .push(line);
        }
    }
    let mut found = Vec::new();
    for (reason, sides) in by_reason {
        for index in 0..sides[0].len().max(sides[1].len()) {
            let line = |side: usize| {
                sides[side]
                    .get(index)
                    .map(|line| (*line).clone())
                    .unwrap_or_default()
            };
            found.push((format!("event {reason}"), line(0), line(1)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pairs_objects_with_generated_names_by_similarity() {
        let pod = |phase: &str, node: &str, ip: &str| json!({"phase": phase, "node": node, "ip": ip});
        let left = [
            pod("Running", "a", "1"),
            pod("Failed", "b", "2"),
            pod("Pending", "c", "3"),
        ];
        let right = [
            pod("Pending", "c", "3"),
            pod("Failed", "b", "4"),
            pod("Running", "a", "1"),
        ];
        assert_eq!(
            compare_groups(&left, &right),
            [("/ip".to_owned(), "2".to_owned(), "4".to_owned())]
        );
        assert_eq!(
            compare_groups(&left, &right[1..]),
            [("count".to_owned(), "3".to_owned(), "2".to_owned())]
        );
    }

    #[test]
    fn reports_an_empty_object_that_one_side_lacks() {
        let found = compare_groups(&[json!({"status": {}})], &[json!({})]);
        assert_eq!(found, [("/status".to_owned(), "{}".to_owned(), String::new())]);
    }

    #[test]
    fn throttling_excuses_only_events_of_the_same_type_and_source() {
        let lines = [
            "Normal Scaled hpa: a",
            "Warning Failed hpa: b",
            "Warning Lost other: c",
        ];
        let upstream = Observation {
            events: [("Pod/a".to_owned(), lines.map(str::to_owned).into())].into(),
            ..Observation::default()
        };
        let keelson = Observation {
            throttled: [("Pod/a".to_owned(), ["Warning hpa".to_owned()].into())].into(),
            ..Observation::default()
        };
        let found = Vec::from_iter(differences(&upstream, &keelson).into_iter().map(|one| one.at));
        assert_eq!(found, ["event Lost", "event Scaled"]);
    }
}
