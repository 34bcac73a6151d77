//! The bulk API of Elasticsearch and OpenSearch, with the field names of Fluent Bit's Kubernetes filter.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{Rejection, SendError};
use crate::record::{Origin, Record};

pub fn encode(records: &[Record], node: &str, index: &str) -> String {
    let mut body = String::new();
    for record in records {
        let index = index.replace("{date}", &record.time.strftime("%Y.%m.%d").to_string());
        let action = json!({"create": {"_index": index, "_id": id(record, node)}});
        body += &format!("{action}\n{}\n", document(record, node));
    }
    body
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
    // A dot nests fields, so `app` and `app.kubernetes.io/name` would conflict in the mapping.
    let labels: BTreeMap<_, _> = container
        .labels
        .iter()
        .map(|(key, value)| (key.replace('.', "_"), value))
        .collect();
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
            "labels": labels,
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

/// Only documents that do not fit the mapping are given up. A full, closed or forbidden index can recover.
pub fn outcome(status: StatusCode, body: &[u8], lines: usize) -> Result<Option<Rejection>, SendError> {
    if !status.is_success() {
        return Err(SendError::Status(status));
    }
    let response = serde_json::from_slice(body)
        .ok()
        .filter(|response: &Response| response.items.len() == lines);
    let mut rejection = None;
    for Item { create } in response.ok_or(SendError::NotBulk)?.items {
        let kind = create.error["type"].as_str().unwrap_or_default();
        let names_field = create.error["reason"]
            .as_str()
            .is_some_and(|why| why.contains("field") || why.contains("mapp"));
        match create.status {
            200..300 | 409 => {}
            400 if kind.ends_with("parsing_exception") || names_field => {
                rejection
                    .get_or_insert_with(|| Rejection {
                        lines: 0,
                        reason: kind.to_owned(),
                    })
                    .lines += 1;
            }
            status => return Err(SendError::Index(format!("{status} {kind}"))),
        }
    }
    Ok(rejection)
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
        let lines: Vec<Value> = encode(&records, "one", "logs-{date}")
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
    fn checks_each_item_of_a_successful_response() {
        let second_item = |status: u16, kind: &str| {
            let items =
                json!([{"create": {"status": 201}}, {"create": {"status": status, "error": {"type": kind}}}]);
            outcome(StatusCode::OK, json!({"items": items}).to_string().as_bytes(), 2)
        };
        assert_eq!(
            second_item(409, "version_conflict_engine_exception").unwrap(),
            None
        );
        assert_eq!(
            second_item(400, "mapper_parsing_exception")
                .unwrap()
                .unwrap()
                .lines,
            1
        );
        assert!(second_item(400, "index_closed_exception").is_err());
        assert!(second_item(429, "cluster_block_exception").is_err());
        assert!(outcome(StatusCode::OK, b"<html>Sign in</html>", 2).is_err());
    }
}
