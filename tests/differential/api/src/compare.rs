//! Compares two responses, apart from what each server chooses freely: UIDs, times, versions and allocations.
//!
//! Field errors and warnings are compared as sets, because upstream's order depends on Go's map iteration.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::case::Request;
use crate::servers::Response;

/// Generated input avoids these forms: its times are before 2020, and its addresses and node ports are the lowest.
static CHOSEN_BY_SERVER: LazyLock<Regex> = LazyLock::new(|| {
    let uid = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}";
    let time = "20[2-9][0-9]-[0-9-]{5}T[0-9:.]+Z";
    let cluster_ip = r"10\.96\.([1-9][0-9]*\.[0-9]+|0\.0)";
    let node_port = r"(?-u:\b)3(0000|00[89][0-9]|0[1-9][0-9]{2}|[12][0-9]{3})(?-u:\b)";
    Regex::new(&[uid, time, cluster_ip, node_port].join("|")).expect("a valid expression")
});

/// The end of a generated name, in the alphabet that both servers draw from.
static NAME_SUFFIX: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("[bcdfghjklmnpqrstvwxz2456789]{5}$").expect("a valid expression"));

/// One side is empty if only the other has the field, error or warning.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub struct Difference {
    /// `code`, `error`, `warning`, or a path in the body.
    pub at: String,
    pub upstream: String,
    pub keelson: String,
}

impl Difference {
    pub fn new(at: &str, upstream: impl ToString, keelson: impl ToString) -> Self {
        Self {
            at: at.to_owned(),
            upstream: upstream.to_string(),
            keelson: keelson.to_string(),
        }
    }
}

pub fn responses(request: &Request, mut upstream: Response, mut keelson: Response) -> Vec<Difference> {
    if generates_name(request) {
        mask_name_suffix(&mut upstream);
        mask_name_suffix(&mut keelson);
    }
    let mut found = Vec::new();
    let summary = |response: &Response| {
        format!(
            "{} {}",
            response.code,
            response.body["message"].as_str().unwrap_or("")
        )
    };
    if upstream.code != keelson.code {
        let errors = [field_errors(&upstream), field_errors(&keelson)];
        if upstream.code.min(keelson.code) < 300 && errors.iter().any(|errors| !errors.is_empty()) {
            sets("code", &errors[0], &errors[1], &mut found);
            return found;
        }
        return vec![Difference::new("code", summary(&upstream), summary(&keelson))];
    }
    sets("warning", &upstream.warnings, &keelson.warnings, &mut found);
    sets(
        "error",
        &field_errors(&upstream),
        &field_errors(&keelson),
        &mut found,
    );
    normalize(&mut upstream.body);
    normalize(&mut keelson.body);
    values("", Some(&upstream.body), Some(&keelson.body), &mut found);
    found
}

fn generates_name(request: &Request) -> bool {
    let body: Value = serde_json::from_str(&request.body).unwrap_or_default();
    let has = |key: &str| {
        body["metadata"][key]
            .as_str()
            .is_some_and(|text| !text.is_empty())
    };
    request.method == "POST" && has("generateName") && !has("name")
}

/// Masks only the five characters that this server drew, so prefixes and their truncation are still compared.
fn mask_name_suffix(response: &mut Response) {
    let name = ["/metadata/name", "/details/name"]
        .iter()
        .find_map(|pointer| response.body.pointer(pointer)?.as_str());
    let Some(suffix) = name.and_then(|name| NAME_SUFFIX.find(name)) else {
        return;
    };
    let suffix = suffix.as_str().to_owned();
    let mask = |text: &mut String| *text = text.replace(&suffix, "*****");
    response.warnings.iter_mut().for_each(mask);
    let mut pending = vec![&mut response.body];
    while let Some(value) = pending.pop() {
        match value {
            Value::String(text) => mask(text),
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => pending.extend(fields.values_mut()),
            _ => {}
        }
    }
}

fn field_errors(response: &Response) -> Vec<String> {
    let causes = response.body["details"]["causes"]
        .as_array()
        .into_iter()
        .flatten();
    causes
        .map(|cause| {
            ["reason", "field", "message"]
                .map(|key| cause[key].as_str().unwrap_or(""))
                .join(": ")
        })
        .collect()
}

fn normalize(body: &mut Value) {
    let mut remove = |parent: &str, key: &str| body.pointer_mut(parent)?.as_object_mut()?.remove(key);
    remove("/metadata", "resourceVersion");
    // The rest of the message repeats the causes.
    if remove("/details", "causes").is_some()
        && let Some(Value::String(message)) = body.get_mut("message")
    {
        message.truncate(message.find(": ").unwrap_or(message.len()));
    }
    // An apply lists its errors in map order.
    if let Some(Value::String(message)) = body.get_mut("message")
        && let Some((head, errors)) = message.split_once("errors:\n")
    {
        let mut errors: Vec<&str> = errors.lines().collect();
        errors.sort_unstable();
        *message = format!("{head}errors:\n{}", errors.join("\n"));
    }
    // Entries are ordered by the second in which they were written.
    if let Some(entries) = body.pointer_mut("/metadata/managedFields")
        && let Value::Array(list) = entries
    {
        let key = |entry: &Value| {
            ["manager", "operation", "subresource"]
                .map(|key| entry[key].as_str().unwrap_or(""))
                .join(",")
        };
        // A manager that has updated two versions has an entry for each.
        list.sort_by(|one, other| one["apiVersion"].as_str().cmp(&other["apiVersion"].as_str()));
        let mut keyed = serde_json::Map::new();
        for entry in list.drain(..) {
            let mut key = key(&entry);
            while keyed.contains_key(&key) {
                key.push('+');
            }
            keyed.insert(key, entry);
        }
        *entries = keyed.into();
    }
    // Upstream lists the rules of a SelfSubjectRulesReview in map order.
    for pointer in ["/status/resourceRules", "/status/nonResourceRules"] {
        if let Some(Value::Array(rules)) = body.pointer_mut(pointer) {
            rules.sort_by_cached_key(Value::to_string);
        }
    }
    // Column descriptions are documentation, which Keelson words itself.
    for column in body
        .get_mut("columnDefinitions")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        column["description"].take();
    }
    let mut columns = body["columnDefinitions"].as_array().into_iter().flatten();
    if let Some(age) = columns.position(|column| column["name"] == "Age")
        && let Some(cell) = body.pointer_mut(&format!("/rows/0/cells/{age}"))
    {
        cell.take();
    }
    body.get_mut("items")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .for_each(normalize);
}

fn masked(text: &str) -> String {
    CHOSEN_BY_SERVER.replace_all(text, "*").into_owned()
}

fn sets(at: &str, upstream: &[String], keelson: &[String], found: &mut Vec<Difference>) {
    if upstream == keelson {
        return;
    }
    let [upstream, keelson] =
        [upstream, keelson].map(|texts| texts.iter().map(|text| masked(text)).collect::<BTreeSet<_>>());
    found.extend(
        upstream
            .difference(&keelson)
            .map(|text| Difference::new(at, text, "")),
    );
    found.extend(
        keelson
            .difference(&upstream)
            .map(|text| Difference::new(at, "", text)),
    );
}

fn values(at: &str, upstream: Option<&Value>, keelson: Option<&Value>, found: &mut Vec<Difference>) {
    match (upstream, keelson) {
        _ if upstream == keelson => {}
        (Some(Value::Object(upstream)), Some(Value::Object(keelson))) => {
            for key in upstream
                .keys()
                .chain(keelson.keys().filter(|key| !upstream.contains_key(*key)))
            {
                values(&format!("{at}/{key}"), upstream.get(key), keelson.get(key), found);
            }
        }
        (Some(Value::Array(upstream)), Some(Value::Array(keelson))) if upstream.len() == keelson.len() => {
            for (index, (upstream, keelson)) in upstream.iter().zip(keelson).enumerate() {
                values(&format!("{at}/{index}"), Some(upstream), Some(keelson), found);
            }
        }
        _ => {
            let [upstream, keelson] = [upstream, keelson]
                .map(|value| value.map(|value| masked(&value.to_string())).unwrap_or_default());
            if upstream != keelson {
                found.push(Difference::new(at, upstream, keelson));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_all_but_server_chosen_values() {
        let response = |code, warning: &str, body| Response {
            code,
            warnings: vec![warning.to_owned()],
            body,
        };
        let upstream = || {
            response(
                200,
                "a",
                json!({"time": "2026-01-01T00:00:00Z", "port": 30010, "status": null}),
            )
        };
        let keelson = |code| response(code, "b", json!({"time": "2026-01-01T00:00:01Z", "port": 30011}));
        assert_eq!(
            responses(&Request::get("/"), upstream(), keelson(200)),
            [
                Difference::new("warning", "a", ""),
                Difference::new("warning", "", "b"),
                Difference::new("/port", 30010, 30011),
                Difference::new("/status", "null", "")
            ]
        );
        assert_eq!(
            responses(&Request::get("/"), upstream(), keelson(201)),
            [Difference::new("code", "200 ", "201 ")]
        );
    }

    #[test]
    fn masks_only_the_suffix_of_a_generated_name() {
        let differ = |metadata: &Value, upstream: &str, keelson: &str| {
            let request = Request::new("POST", "/", crate::case::JSON, json!({"metadata": metadata}));
            let response = |name: &str| Response {
                code: 201,
                warnings: vec![format!("{name} is odd")],
                body: json!({"metadata": {"name": name, "labels": {"job": name}}}),
            };
            !responses(&request, response(upstream), response(keelson)).is_empty()
        };
        let generated = json!({"generateName": "1.b"});
        assert!(!differ(&generated, "1.bf5jt5", "1.bxpwbj"));
        for wrong in ["1.b", "1.xpwbj", "1.bxpwbjj", "1.baeiou"] {
            assert!(differ(&generated, "1.bf5jt5", wrong), "{wrong}");
        }
        let named = json!({"generateName": "1.b", "name": "1.bf5jt5"});
        assert!(differ(&named, "1.bf5jt5", "1.bxpwbj"));
    }
}
