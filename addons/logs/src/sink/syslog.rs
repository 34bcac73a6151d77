//! Syslog messages (RFC 5424) and their framing on streams (RFC 6587).

use crate::record::{Container, Origin, Record};

const USER_INFO: u8 = 14;
const USER_ERROR: u8 = 11;
const DAEMON_INFO: u8 = 30;

/// One message, or several with the same header if the line does not fit `bytes_max`.
pub fn encode(record: &Record, node: &str, bytes_max: usize) -> Vec<String> {
    let header = Some(header(record, node, true))
        .filter(|header| header.len() <= bytes_max / 2)
        .unwrap_or_else(|| header(record, node, false));
    let room = bytes_max.saturating_sub(header.len()).max(char::MAX.len_utf8());
    let (mut rest, mut messages) = (record.message.as_str(), Vec::new());
    while !rest.is_empty() || messages.is_empty() {
        let (part, after) = rest.split_at(rest.floor_char_boundary(room));
        messages.push(format!("{header}{part}"));
        rest = after;
    }
    messages
}

fn header(record: &Record, node: &str, with_details: bool) -> String {
    let (priority, app, process, data) = match &*record.origin {
        Origin::Component(name) => (DAEMON_INFO, name, String::new(), "-".to_owned()),
        Origin::Container(container) => (
            if record.is_stderr { USER_ERROR } else { USER_INFO },
            &container.name,
            format!("{}/{}", container.namespace, container.pod),
            structured_data(container, with_details),
        ),
    };
    let (host, app, process) = (
        header_field(node, 255),
        header_field(app, 48),
        header_field(&process, 128),
    );
    format!(
        "<{priority}>1 {:.6} {host} {app} {process} - {data} ",
        record.time
    )
}

/// A length prefix, so that no content can start another message.
pub fn frame(message: String) -> String {
    format!("{} {message}", message.len())
}

fn header_field(text: &str, length_max: usize) -> String {
    let field: String = text
        .chars()
        .filter(char::is_ascii_graphic)
        .take(length_max)
        .collect();
    if field.is_empty() { "-".to_owned() } else { field }
}

/// The details are the image and the labels, whose size the pod's author chooses.
fn structured_data(container: &Container, with_details: bool) -> String {
    let labels: Vec<_> = container
        .labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let parameters = [
        ("namespace", container.namespace.as_str()),
        ("pod", &container.pod),
        ("uid", &container.pod_uid),
        ("container", &container.name),
        ("image", container.image.as_deref().unwrap_or_default()),
        ("labels", &labels.join(",")),
    ]
    .map(|(name, value)| {
        format!(
            "{name}=\"{}\"",
            value
                .replace('\\', r"\\")
                .replace('"', "\\\"")
                .replace(']', r"\]")
        )
    });
    let count = parameters.len() - if with_details { 0 } else { 2 };
    format!("[kubernetes@32473 {}]", parameters[..count].join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{labelled, record};

    #[test]
    fn splits_long_lines_and_drops_oversized_metadata() {
        let (keys, text) = ((0..32).map(|n| format!("{n:0300}")), "é".repeat(3000));
        let messages = encode(&labelled("shop", keys, &text), "one", 2048);
        assert!(
            messages
                .iter()
                .all(|message| message.len() <= 2048 && !message.contains("labels="))
        );
        let parts = messages.iter().map(|message| message.split_once("] ").unwrap().1);
        assert_eq!(parts.collect::<String>(), text);
        assert_eq!(encode(&record(""), "one", 2048).len(), 1);
    }

    #[test]
    fn escapes_metadata_and_counts_bytes() {
        let expected = concat!(
            r#"<14>1 1970-01-02T00:00:00.123456Z one nginx shop/web-0 - [kubernetes@32473 namespace="shop" pod="web-0" "#,
            r#"uid="u1" container="nginx" image="a\"\]:1" labels="app.kubernetes.io/name=web"] hello"#,
        );
        assert_eq!(encode(&record("hello"), "one", 2048), [expected]);
        assert_eq!(frame("é\n".into()), "3 é\n");
    }
}
