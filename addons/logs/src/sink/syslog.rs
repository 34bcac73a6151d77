//! Syslog messages (RFC 5424) and their framing on streams (RFC 6587).

use crate::record::{Container, Origin, Record};

const USER_INFO: u8 = 14;
const USER_ERROR: u8 = 11;
const DAEMON_INFO: u8 = 30;

pub fn encode(record: &Record, node: &str) -> String {
    let (priority, app, process, data) = match &*record.origin {
        Origin::Component(name) => (DAEMON_INFO, name, String::new(), "-".to_owned()),
        Origin::Container(container) => (
            if record.is_stderr { USER_ERROR } else { USER_INFO },
            &container.name,
            format!("{}/{}", container.namespace, container.pod),
            structured_data(container),
        ),
    };
    let (host, app, process) = (
        header_field(node, 255),
        header_field(app, 48),
        header_field(&process, 128),
    );
    format!(
        "<{priority}>1 {:.6} {host} {app} {process} - {data} {}",
        record.time, record.message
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

fn structured_data(container: &Container) -> String {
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
    format!("[kubernetes@32473 {}]", parameters.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::record;

    #[test]
    fn escapes_metadata_and_counts_bytes() {
        let expected = concat!(
            r#"<14>1 1970-01-02T00:00:00.123456Z one nginx shop/web-0 - [kubernetes@32473 namespace="shop" pod="web-0" "#,
            r#"uid="u1" container="nginx" image="a\"\]:1" labels="app.kubernetes.io/name=web"] hello"#,
        );
        assert_eq!(encode(&record("hello"), "one"), expected);
        assert_eq!(frame("é\n".into()), "3 é\n");
    }
}
