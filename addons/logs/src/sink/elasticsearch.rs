//! The bulk API of Elasticsearch and OpenSearch, with the field names of Fluent Bit's Kubernetes filter.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::SendError;
use super::label_budget::LabelBudget;
use crate::limits::{INDEX_FIELDS_MAX, REASON_CHARS_MAX};
use crate::record::{Container, Origin, Record};

/// How a document carries the pod's labels.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Labels {
    /// Each in a field of its own, as far as the namespace's budget allows, and the others as text.
    Fields,
    /// All as `KEY=VALUE` in one field.
    Text,
    Omitted,
}

pub fn encode(
    records: &[&Record],
    node: &str,
    index: &str,
    labels: Labels,
    budget: &mut LabelBudget,
) -> String {
    let mut body = String::new();
    for record in records {
        let index = index.replace("{date}", &record.time.strftime("%Y.%m.%d").to_string());
        let action = json!({"create": {"_index": index, "_id": id(record, node)}});
        let mut document = document(record, node);
        if let Origin::Container(container) = &*record.origin
            && labels != Labels::Omitted
        {
            let mut allowance = budget.of(&index, container);
            let is_field = |key: &str| labels == Labels::Fields && allowance(key);
            add_labels(&mut document["kubernetes"], container, is_field);
        }
        body += &format!("{action}\n{document}\n");
    }
    body
}

fn add_labels(metadata: &mut Value, container: &Container, mut is_field: impl FnMut(&str) -> bool) {
    let (mut fields, mut extra) = (BTreeMap::new(), Vec::new());
    for (key, value) in &container.labels {
        // A dot nests fields, so `app` and `app.kubernetes.io/name` would conflict in the mapping.
        let key = key.replace('.', "_");
        if is_field(&key) {
            fields.insert(key, value);
        } else {
            extra.push(format!("{key}={value}"));
        }
    }
    metadata["labels"] = json!(fields);
    if !extra.is_empty() {
        metadata["extra_labels"] = json!(extra);
    }
}

/// The path and body of the request that creates the index template, given the path of the bulk API.
///
/// It is a legacy template of negative order, so that every template of the operator's takes precedence. It maps our own
/// fields beforehand, so that they fit a full index, and as the server would, so that queries work on older indexes too.
pub fn template(bulk_path: &str, index: &str) -> (String, String) {
    let name = index.replace("{date}", "date");
    let path = format!(
        "{}_template/keelson-logs-{name}?create=true",
        bulk_path.trim_end_matches("_bulk")
    );
    let exact = json!({"keyword": {"type": "keyword", "ignore_above": 256}});
    let text = json!({"type": "text", "fields": exact});
    let label = json!({"path_match": "kubernetes.labels.*", "mapping": {"type": "keyword", "fields": exact}});
    let body = json!({
        "index_patterns": [index.replace("{date}", "*")],
        "order": -1,
        "settings": {"index.mapping.total_fields.limit": INDEX_FIELDS_MAX},
        "mappings": {
            "date_detection": false,
            "dynamic_templates": [{"labels": label}],
            "properties": {
                "@timestamp": {"type": "date"}, "log": text, "stream": text, "component": text,
                "kubernetes": {"properties": {
                    "host": text, "namespace_name": text, "pod_name": text, "pod_id": text, "container_name": text,
                    "container_image": text, "labels": {"type": "object"}, "extra_labels": {"type": "keyword"},
                }},
            },
        },
    });
    (path, body.to_string())
}

/// Why the template was not created, unless it exists already.
pub fn template_refusal(status: StatusCode, body: &[u8]) -> Option<String> {
    let response: Value = serde_json::from_slice(body).unwrap_or_default();
    let reason = explanation(&response["error"]);
    (!status.is_success() && !reason.contains("already exists")).then(|| format!("{status} {reason}"))
}

/// A line that is sent again has the same ID and is stored once.
fn id(record: &Record, node: &str) -> String {
    let digest = Sha256::digest(format!(
        "{node} {} {} {}",
        record.position,
        record.time,
        record.message.len()
    ));
    BASE64_URL_SAFE_NO_PAD.encode(&digest[..18])
}

fn document(record: &Record, node: &str) -> Value {
    let (time, log) = (record.time.to_string(), &record.message);
    let container = match &*record.origin {
        Origin::Component(name) => {
            return json!({"@timestamp": time, "log": log, "component": name, "kubernetes": {"host": node}});
        }
        Origin::Container(container) => container,
    };
    json!({
        "@timestamp": time,
        "log": log,
        "stream": record.stream(),
        "kubernetes": {
            "host": node,
            "namespace_name": container.namespace,
            "pod_name": container.pod,
            "pod_id": container.pod_uid,
            "container_name": container.name,
            "container_image": container.image,
        },
    })
}

#[derive(Deserialize)]
struct Response {
    items: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    #[serde(alias = "index")]
    create: Created,
}

#[derive(Deserialize)]
struct Created {
    status: u16,
    #[serde(default)]
    error: Value,
}

/// The position of each document that does not fit the mapping, with the reason. Any other failure is an error, because a
/// full, closed or forbidden index can recover.
pub fn misfits(status: StatusCode, body: &[u8], lines: usize) -> Result<Vec<(usize, String)>, SendError> {
    if !status.is_success() {
        return Err(SendError::Status(status));
    }
    let response = serde_json::from_slice(body)
        .ok()
        .filter(|response: &Response| response.items.len() == lines);
    let mut misfits = Vec::new();
    for (position, Item { create }) in response.ok_or(SendError::NotBulk)?.items.iter().enumerate() {
        let kind = create.error["type"].as_str().unwrap_or_default();
        let names_field = create.error["reason"]
            .as_str()
            .is_some_and(|why| why.contains("field") || why.contains("mapp"));
        match create.status {
            200..300 | 409 => {}
            400 if kind.ends_with("parsing_exception") || names_field => {
                misfits.push((position, explanation(&create.error)))
            }
            status => {
                return Err(SendError::Index(format!(
                    "{status} {}",
                    explanation(&create.error)
                )));
            }
        }
    }
    Ok(misfits)
}

/// The server's reason, up to where it starts to quote the document.
fn explanation(error: &Value) -> String {
    let [kind, mut reason] = ["type", "reason"].map(|key| error[key].as_str().unwrap_or_default());
    for quotation in [
        " in document with id",
        "Preview of field",
        "The prefix of",
        " value",
    ] {
        reason = reason.split(quotation).next().unwrap_or_default();
    }
    let text = format!("{kind}: {reason}");
    let printable = text.trim_matches([':', ' ']).chars().filter(|c| !c.is_control());
    printable.take(REASON_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::record;

    #[test]
    fn equal_lines_at_different_positions_are_different_documents() {
        let records = [
            record("a\nb"),
            record("a\nb"),
            Record {
                position: "1".into(),
                ..record("a\nb")
            },
        ];
        let lines: Vec<Value> = encode(
            &records.each_ref(),
            "one",
            "logs-{date}",
            Labels::Fields,
            &mut LabelBudget::default(),
        )
        .lines()
        .map(|line| line.parse().unwrap())
        .collect();
        assert_eq!(lines[0]["create"]["_index"], "logs-1970.01.02");
        assert_eq!(lines[1]["log"], "a\nb");
        assert_eq!(
            lines[1]["kubernetes"]["labels"],
            json!({"app_kubernetes_io/name": "web"})
        );
        assert!(lines[0] == lines[2] && lines[0] != lines[4]);
    }

    #[test]
    fn explanation_does_not_quote_the_line() {
        let reason = "failed to parse field [log] of type [date] in document with id 'a'. Preview of \
            field's value: 'hunter2'";
        assert_eq!(
            explanation(&json!({"type": "mapper_parsing_exception", "reason": reason})),
            "mapper_parsing_exception: failed to parse field [log] of type [date]"
        );
    }

    #[test]
    fn checks_each_item_of_a_successful_response() {
        let second_item = |status: u16, kind: &str| {
            let items =
                json!([{"create": {"status": 201}}, {"create": {"status": status, "error": {"type": kind}}}]);
            misfits(StatusCode::OK, json!({"items": items}).to_string().as_bytes(), 2)
        };
        assert_eq!(second_item(409, "version_conflict_engine_exception").unwrap(), []);
        assert_eq!(
            second_item(400, "mapper_parsing_exception").unwrap(),
            [(1, "mapper_parsing_exception".to_owned())]
        );
        assert!(second_item(400, "index_closed_exception").is_err());
        assert!(second_item(429, "cluster_block_exception").is_err());
        assert!(misfits(StatusCode::OK, b"<html>Sign in</html>", 2).is_err());
    }
}
