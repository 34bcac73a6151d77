//! Merges a file's document into a stored one. What the file omits stays.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Lists of which a file changes only the entries that it names.
pub(super) const MERGED_LISTS: [&str; 7] = [
    "extraArgs",
    "extraEnvs",
    "extraVolumes",
    "kubeletExtraArgs",
    "certSANs",
    "serverCertSANs",
    "peerCertSANs",
];

/// Applies `patch` to `stored`.
pub(crate) fn apply(stored: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else {
        *stored = without_deletions(patch.clone());
        return;
    };
    let mut merged = stored.as_object_mut().map(std::mem::take).unwrap_or_default();
    for (key, new) in fields {
        let mut value = merged.remove(key).unwrap_or_default();
        match (&mut value, new) {
            // A section whose lines are all commented out reads as null.
            (Value::Object(_) | Value::Array(_), Value::Null) => {}
            _ if new.is_null() || is_deletion(new) => continue,
            (Value::Array(old), Value::Array(new))
                if MERGED_LISTS.contains(&key.as_str()) && !new.is_empty() =>
            {
                *old = merge_entries(old, new);
            }
            _ => apply(&mut value, new),
        }
        merged.insert(key.clone(), value);
    }
    *stored = merged.into();
}

/// [`apply`] for a typed document.
pub fn typed<T: Serialize + DeserializeOwned>(stored: &T, patch: &Value) -> anyhow::Result<T> {
    let mut value = json!(stored);
    apply(&mut value, patch);
    Ok(keelson_machinery::yaml::from_value(value)?)
}

/// The document without its `$patch: delete` sections and entries.
pub(crate) fn without_deletions(value: Value) -> Value {
    let kept = |value: Value| (!is_deletion(&value)).then(|| without_deletions(value));
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .filter_map(|(key, field)| Some((key, kept(field)?)))
            .collect(),
        Value::Array(items) => items.into_iter().filter_map(kept).collect(),
        scalar => scalar,
    }
}

fn is_deletion(value: &Value) -> bool {
    value["$patch"] == "delete"
}

/// New entries take the place of all old ones with their name, so that applying a file twice restarts nothing.
fn merge_entries(old: &[Value], new: &[Value]) -> Vec<Value> {
    let same = |a: &Value, b: &Value| a.get("name").unwrap_or(a) == b.get("name").unwrap_or(b);
    let (mut merged, mut unplaced) = (Vec::new(), new.to_vec());
    for entry in old {
        match unplaced.iter().position(|other| same(entry, other)) {
            Some(index) => {
                let replacement = unplaced.remove(index);
                let is_volume = entry.get("hostPath").is_some();
                let mut base = if is_volume { entry.clone() } else { Value::Null };
                apply(&mut base, &replacement);
                merged.push(base);
            }
            None if new.iter().any(|other| same(entry, other)) => {}
            None => merged.push(entry.clone()),
        }
    }
    merged.append(&mut unplaced);
    merged.retain(|entry| !is_deletion(entry));
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_only_what_is_named_and_is_idempotent() {
        let args = "extraArgs: [{name: a, value: 1}, {name: b}, {name: a, value: 2}]";
        for (stored, patch, expected) in [
            ("a: {b: 1, c: 2}", "a: {b: 3}", "a: {b: 3, c: 2}"),
            ("a: {b: 1, c: 2}", "a: {b: null}", "a: {c: 2}"),
            ("a: {b: 1}", "a:", "a: {b: 1}"),
            ("a: {b: 1}", "a: {}", "a: {b: 1}"),
            ("a: {b: 1}", "a: {$patch: delete}", "{}"),
            ("a: [1]", "a: [2]", "a: [2]"),
            ("certSANs: [a, b]", "certSANs: [c, a]", "certSANs: [a, b, c]"),
            (args, args, args),
            (args, "extraArgs:", args),
            (args, "extraArgs: []", "extraArgs: []"),
            (
                args,
                "extraArgs: [{name: c}, {name: a}]",
                "extraArgs: [{name: a}, {name: b}, {name: c}]",
            ),
            (
                args,
                "extraArgs: [{name: a, $patch: delete}]",
                "extraArgs: [{name: b}]",
            ),
            (
                "extraVolumes: [{name: a, hostPath: /a, readOnly: true}]",
                "extraVolumes: [{name: a, hostPath: /b}]",
                "extraVolumes: [{name: a, hostPath: /b, readOnly: true}]",
            ),
        ] {
            let [mut stored, patch, expected] =
                [stored, patch, expected].map(|text| crate::io::yaml::parse::<Value>(text).unwrap());
            for _ in 0..2 {
                apply(&mut stored, &patch);
                assert_eq!(stored, expected, "{patch}");
            }
        }
    }
}
