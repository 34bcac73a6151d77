//! Replaces what differs between two runs of the same kubelet: ids, times, random names and allocated numbers.

use std::sync::LazyLock;

use base64::Engine;
use regex::Regex;
use serde_json::Value;

use super::Snapshot;
use crate::journal::{Entry, digest};
use crate::life::{items, text};

/// Values are cut here, and end with their length and digest.
const VALUE_BYTES_MAX: usize = 600;
const TIMES: [&str; 6] = [
    "lastTransitionTime",
    "lastProbeTime",
    "startTime",
    "startedAt",
    "finishedAt",
    "kubernetes.io/config.seen",
];

/// The ids of one life and their stable names.
#[derive(Default)]
pub struct Names {
    uid: String,
    replacements: Vec<(String, String)>,
}

fn pattern(source: &str) -> Regex {
    Regex::new(source).expect("a valid pattern")
}

pub fn without_measurements(message: &str) -> String {
    static MEASURED: LazyLock<Regex> =
        LazyLock::new(|| pattern(r" in [0-9.]+[mµn]?s \([0-9.]+[mµn]?s including|used: [0-9]+"));
    let has_one = message.contains("including") || message.contains("used: ");
    if has_one {
        MEASURED.replace_all(message, " <measured>").into_owned()
    } else {
        message.to_owned()
    }
}

impl Names {
    pub fn of(entry: &mut Entry) -> Self {
        let address = text(&entry.pod["status"]["podIP"]);
        if address.starts_with("10.77.") {
            entry.addresses.insert(address.to_owned());
        }
        let ids = entry
            .instances
            .iter()
            .map(|it| (it.id.clone(), format!("<{}>", it.label())));
        let addresses = entry
            .addresses
            .iter()
            .rev()
            .map(|it| (it.clone(), "<address>".to_owned()));
        let inline = format!("csi-{}", digest(&format!("{}inline", entry.uid)));
        let attachments = crate::mocks::csi::DRIVERS.map(|driver| {
            (
                digest(&format!("{inline}{driver}node")),
                "<attachment>".to_owned(),
            )
        });
        let own = [
            (entry.uid.clone(), "<uid>".to_owned()),
            (inline, "<inline id>".to_owned()),
        ];
        let own = own.into_iter().chain(attachments);
        Self {
            uid: entry.uid.clone(),
            replacements: ids
                .chain(addresses)
                .chain(own)
                .filter(|(id, _)| !id.is_empty())
                .collect(),
        }
    }

    pub fn uid(&self) -> &str {
        &self.uid
    }

    pub fn flatten(&self, value: &Value) -> Snapshot {
        let mut snapshot = Snapshot::new();
        self.add("", "", value, &mut snapshot);
        snapshot
    }

    fn add(&self, path: &str, key: &str, value: &Value, out: &mut Snapshot) {
        let child = |key: &str| {
            format!(
                "{path}{}{}",
                if path.is_empty() { "" } else { "/" },
                self.stable(key)
            )
        };
        let leaf = match value {
            Value::Null => return,
            Value::Object(fields) if !fields.is_empty() => {
                return fields
                    .iter()
                    .for_each(|(key, value)| self.add(&child(key), key, value, out));
            }
            Value::Object(_) if !path.contains('/') => return,
            Value::Array(list) if list.is_empty() => return,
            Value::Array(list) if list[0].is_object() => {
                let mut order = Vec::new();
                for (index, item) in list.iter().enumerate() {
                    let name = ["key", "container_path", "mountPath", "name", "type"]
                        .iter()
                        .find_map(|key| item[key].as_str());
                    let name = name.map_or(index.to_string(), str::to_owned);
                    self.add(&child(&name), "", item, out);
                    order.push(name);
                }
                // Upstream takes variables from a Go map, and the order of conditions is recorded apart.
                if !matches!(key, "mounts" | "containerStatuses" | "initContainerStatuses") {
                    return;
                }
                order.join(" ")
            }
            Value::Array(list) if key == "options" => {
                // Upstream merges DNS options in a Go map.
                let mut options: Vec<_> = list.iter().map(text).collect();
                options.sort_unstable();
                options.join(" ")
            }
            Value::String(_) if TIMES.contains(&key) => "<time>".to_owned(),
            Value::String(string) => self.stable(string),
            Value::Number(_) if key == "host_id" => "<allocated>".to_owned(),
            Value::Array(_) if key == "refusals" => items(value).len().to_string(),
            other => self.stable(&other.to_string()),
        };
        out.insert(path.to_owned(), shortened(leaf));
    }

    fn stable(&self, string: &str) -> String {
        static RANDOM: LazyLock<Regex> = LazyLock::new(|| {
            pattern(concat!(
                r#"(\.\.)20[0-9_]+\.[0-9]+|(containers/[a-z]+/)[0-9a-f]{8}$"#,
                r#"|(config\.seen=")[^"]+|(expirationTimestamp":")[^"]+|(hostId":)[0-9]+"#
            ))
        });
        if string.len() < 9 {
            return string.to_owned();
        }
        let mut out = without_measurements(string);
        for (id, name) in self
            .replacements
            .iter()
            .filter(|(id, _)| id.len() <= string.len())
        {
            if out.contains(id) {
                out = out.replace(id, name);
            }
        }
        if let Some(start) = out.find("eyJhbGci") {
            let length = out[start..].find('"').unwrap_or(out.len() - start);
            let summary = token_summary(&out[start..start + length]);
            out.replace_range(start..start + length, &summary);
        }
        if ["..20", "containers/", "config.seen=", "expirationT", "hostId"]
            .iter()
            .any(|hint| out.contains(hint))
        {
            out = RANDOM.replace_all(&out, "$1$2$3$4$5<random>").into_owned();
        }
        out
    }
}

fn token_summary(token: &str) -> String {
    let payload =
        base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap_or_default());
    let claims: Value = serde_json::from_slice(&payload.unwrap_or_default()).unwrap_or_default();
    let lifetime = claims["exp"].as_i64().unwrap_or(0) - claims["iat"].as_i64().unwrap_or(0);
    let pod = &claims["kubernetes.io"]["pod"]["name"];
    format!(
        "<token of {} and {pod} for {} and {lifetime} s>",
        claims["sub"], claims["aud"]
    )
    .replace('"', "")
}

/// Abbreviates runs of padding, then cuts what is still too long.
fn shortened(mut value: String) -> String {
    const RUN: &str = "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx";
    while let Some(start) = value.find(RUN) {
        let length = value[start..].bytes().take_while(|byte| *byte == b'x').count();
        value.replace_range(start..start + length, &format!("{{pad {length}}}"));
    }
    if value.len() <= VALUE_BYTES_MAX * 4 {
        return value;
    }
    let head = &value[..value.floor_char_boundary(VALUE_BYTES_MAX)];
    format!("{head}... {} bytes, {}", value.len(), digest(&value))
}
