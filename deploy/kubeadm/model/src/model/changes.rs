//! The settings that differ between two versions of a document, in a form that is safe to print.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::io::text::printable;

const TEXT_BYTES_MAX: usize = 300;
/// A value is hidden if its path, or a flag within it, has one of these.
const SECRET_WORDS: [&str; 8] = [
    "env",
    "passw",
    "token",
    "secret",
    "credential",
    "urlheader",
    "apikey",
    "api-key",
];

/// One setting with its old and new values. A flag may have several.
#[derive(PartialEq)]
pub struct Change {
    /// Such as `apiServer.extraArgs[v]`.
    pub path: String,
    old: Vec<Value>,
    new: Vec<Value>,
}

pub fn between(old: &Value, new: &Value) -> Vec<Change> {
    let (mut old, mut new) = (settings(old), settings(new));
    let paths = BTreeSet::from_iter(old.keys().chain(new.keys()).cloned());
    let all = paths.into_iter().map(|path| Change {
        old: old.remove(&path).unwrap_or_default(),
        new: new.remove(&path).unwrap_or_default(),
        path,
    });
    all.filter(|change| change.old != change.new).collect()
}

/// A heading, and a line for each change.
pub fn describe(changes: &[Change]) -> String {
    let lines: String = changes.iter().map(|change| format!("\n  {change}")).collect();
    format!(
        "Settings that change:{}",
        if lines.is_empty() { " none" } else { &lines }
    )
}

fn settings(document: &Value) -> BTreeMap<String, Vec<Value>> {
    let mut all = BTreeMap::new();
    flatten("", document, &mut all);
    all
}

fn flatten(path: &str, value: &Value, all: &mut BTreeMap<String, Vec<Value>>) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (key, field) in fields {
                match key.as_str() {
                    "apiVersion" | "kind" => {}
                    "name" if path.ends_with(']') && fields.len() > 1 => {}
                    "value" if path.ends_with(']') => flatten(path, field, all),
                    _ => flatten(format!("{path}.{key}").trim_start_matches('.'), field, all),
                }
            }
        }
        Value::Array(items) => {
            for item in items {
                // An operation of a JSON patch is named by its path.
                let name = item["name"].as_str().or(item["path"].as_str());
                flatten(
                    &name.map_or(path.to_owned(), |name| format!("{path}[{name}]")),
                    item,
                    all,
                );
            }
        }
        scalar => all.entry(path.to_owned()).or_default().push(scalar.clone()),
    }
}

impl Change {
    fn show(&self, values: &[Value]) -> String {
        let one = |value: &Value| match value.as_str() {
            Some(text) if self.is_secret(text) => "(hidden)".to_owned(),
            Some(text) if !text.is_empty() => printable(text, TEXT_BYTES_MAX),
            _ => value.to_string(),
        };
        match values {
            [] => "(unset)".to_owned(),
            _ => Vec::from_iter(values.iter().map(one)).join(", "),
        }
    }

    fn is_secret(&self, text: &str) -> bool {
        let flag = text.split_once('=').map_or("", |(flag, _)| flag);
        let names = format!("{} {flag}", self.path).to_lowercase();
        SECRET_WORDS.iter().any(|word| names.contains(word)) || text.contains('@')
    }
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let path = printable(&self.path, TEXT_BYTES_MAX);
        write!(f, "{path}: {} -> {}", self.show(&self.old), self.show(&self.new))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_changes_without_secrets() {
        let old = json!({"a": {"same": 1, "gone": true}, "password": "hunter1"});
        let new = json!({
            "a": {"same": 1, "extraArgs": [{"name": "v", "value": "2"}]},
            "extraEnvs": [{"name": "A", "value": "hunter2"}],
            "password": "hunter2",
            "url": "http://u:hunter2@p.example",
        });
        assert_eq!(
            describe(&between(&old, &new)),
            "Settings that change:\n  a.extraArgs[v]: (unset) -> 2\n  a.gone: true -> (unset)\n  \
             extraEnvs[A]: (unset) -> (hidden)\n  password: (hidden) -> (hidden)\n  url: (unset) -> (hidden)"
        );
        assert_eq!(describe(&between(&new, &new)), "Settings that change: none");
    }
}
