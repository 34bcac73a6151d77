//! Loki's JSON push API.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Instant;

use http::StatusCode;
use serde_json::json;

use super::stream_budget::StreamBudget;
use super::{Rejection, SendError};
use crate::record::{Origin, Record};

/// Beyond its `streams_max` streams, a namespace's lines share one more, and begin with what its labels lack.
pub fn encode(
    records: &[Record],
    node: &str,
    budget: &mut StreamBudget,
    streams_max: usize,
    now: Instant,
) -> String {
    budget.expire(now);
    let mut admitted = BTreeMap::new();
    let mut streams: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for record in records {
        let (mut labels, mut line) = (labels(record, node), Cow::from(&record.message));
        if let Origin::Container(container) = &*record.origin
            && !*admitted
                .entry(labels.clone())
                .or_insert_with(|| budget.admits(container, format!("{labels:?}"), streams_max, now))
        {
            labels = [
                ("node", node),
                ("namespace", &container.namespace),
                ("overflow", "true"),
            ]
            .into();
            line = format!("{}/{} {} {line}", container.pod, container.name, record.stream()).into();
        }
        streams
            .entry(labels)
            .or_default()
            .push((record.time.as_nanosecond().to_string(), line));
    }
    let streams = streams
        .iter()
        .map(|(labels, values)| json!({"stream": labels, "values": values}));
    json!({"streams": streams.collect::<Vec<_>>()}).to_string()
}

/// Loki limits the number of labels, so of the pod's only the application name is sent.
fn labels<'a>(record: &'a Record, node: &'a str) -> BTreeMap<&'static str, &'a str> {
    let container = match &*record.origin {
        Origin::Component(name) => return [("node", node), ("component", name)].into(),
        Origin::Container(container) => container,
    };
    let app = ["app.kubernetes.io/name", "app"]
        .iter()
        .find_map(|key| container.labels.get(*key));
    let fixed = [
        ("node", node),
        ("namespace", &container.namespace),
        ("pod", &container.pod),
        ("container", &container.name),
        ("stream", record.stream()),
    ];
    fixed
        .into_iter()
        .chain(app.map(|app| ("app", app.as_str())))
        .collect()
}

/// Loki stores the valid entries of a push and reports the others with 400. A 400 that names no entry may come from a
/// proxy or a wrong port, and must not discard logs.
pub fn outcome(status: StatusCode, body: &[u8], lines: usize) -> Result<Option<Rejection>, SendError> {
    let says = |text: &str| String::from_utf8_lossy(body).to_lowercase().contains(text);
    match status {
        StatusCode::TOO_MANY_REQUESTS if says("stream limit") => {
            Err(SendError::Stream("Loki's limit on active streams"))
        }
        StatusCode::TOO_MANY_REQUESTS if says("per stream rate limit") => {
            Err(SendError::Stream("Loki's rate limit per stream"))
        }
        _ if status.is_success() => Ok(None),
        StatusCode::BAD_REQUEST if says("entry") => Ok(Some(Rejection {
            lines,
            reason: "some entries are outside Loki's limits on age, order or size".to_owned(),
        })),
        _ => Err(SendError::Status(status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::record;

    #[test]
    fn groups_lines_by_stream() {
        let records = [
            record("a"),
            Record {
                is_stderr: true,
                ..record("b")
            },
            record("\"c"),
        ];
        let push = encode(&records, "one", &mut StreamBudget::default(), 2, Instant::now());
        let push: serde_json::Value = push.parse().unwrap();
        let stdout = json!({
            "stream": {"node": "one", "namespace": "shop", "pod": "web-0", "container": "nginx", "stream": "stdout",
                "app": "web"},
            "values": [["86400123456789", "a"], ["86400123456789", "\"c"]],
        });
        assert_eq!(push["streams"][0]["values"][0][1], "b");
        assert_eq!(push["streams"][1], stdout);
    }

    #[test]
    fn retries_everything_but_invalid_entries() {
        assert!(
            outcome(StatusCode::BAD_REQUEST, b"entry too far behind", 1)
                .unwrap()
                .is_some()
        );
        for code in [301, 400, 401, 404, 429, 503] {
            assert!(
                outcome(
                    StatusCode::from_u16(code).unwrap(),
                    b"plain HTTP sent to an HTTPS port",
                    1
                )
                .is_err()
            );
        }
    }
}
