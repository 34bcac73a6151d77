//! The elements of a field path, as `FieldsV1` writes them: `f:name`, `k:{"name":"a"}`, `v:"x"`, `i:0`.
//!
//! Keys and values within are canonical JSON, so equal elements are equal strings.

use compact_str::{CompactString, format_compact};
use serde_json::{Map, Value};

use crate::json;

/// Most elements are short enough to need no allocation.
pub(super) type Element = CompactString;

/// The element of a field or map key.
pub(super) fn field_element(name: &str) -> Element {
    let mut element = Element::const_new("f:");
    element.push_str(name);
    element
}

/// The element of an item of a set.
pub(super) fn value_element(value: &Value) -> Element {
    element(b"v:", |out| json::write_untyped(out, value))
}

/// The element of an item of a list of type map. The keys must be sorted.
pub(super) fn key_element<'a>(keys: impl IntoIterator<Item = (impl AsRef<str>, &'a Value)>) -> Element {
    element(b"k:", |out| json::write_map(out, keys, json::write_untyped))
}

fn element(prefix: &[u8], write: impl FnOnce(&mut Vec<u8>)) -> Element {
    let mut element = Vec::with_capacity(64);
    element.extend_from_slice(prefix);
    write(&mut element);
    Element::from_utf8(element).expect("JSON is UTF-8")
}

/// An element with its JSON rewritten in canonical form.
pub(super) fn canonical(element: Element) -> Option<Element> {
    match element.split_at_checked(2)? {
        ("f:", _) => Some(element),
        ("k:", keys) if is_plain_key(keys) => Some(element),
        ("k:", keys) => Some(key_element(&serde_json::from_str::<Map<_, _>>(keys).ok()?)),
        ("v:", value) => Some(value_element(&serde_json::from_str(value).ok()?)),
        ("i:", index) => Some(format_compact!("i:{}", index.parse::<i64>().ok()?)),
        _ => None,
    }
}

/// Whether the element has a type that only a later format could define.
pub(super) fn has_unknown_type(element: &str) -> bool {
    matches!(element.as_bytes(), [kind, b':', ..] if !b"fkvi".contains(kind))
}

/// One key with a string, as most are: `{"name":"a"}` is canonical as it stands.
fn is_plain_key(text: &str) -> bool {
    let inner = text.strip_prefix("{\"").and_then(|rest| rest.strip_suffix("\"}"));
    let parts = inner.and_then(|inner| inner.split_once('"'));
    let Some((key, Some(value))) = parts.map(|(key, rest)| (key, rest.strip_prefix(":\""))) else {
        return false;
    };
    let plain = |part: &str| {
        part.bytes()
            .all(|byte| (0x20..0x80).contains(&byte) && !b"\"\\<>&".contains(&byte))
    };
    plain(key) && plain(value)
}

/// Appends an element as upstream prints it in a path.
pub(super) fn push_element(path: &mut String, element: &str) {
    use std::fmt::Write as _;
    let (kind, rest) = element.split_at(2.min(element.len()));
    let written = match kind {
        "f:" => write!(path, ".{rest}"),
        "v:" => write!(
            path,
            "[={}]",
            serde_json::from_str::<Value>(rest).unwrap_or_default()
        ),
        "k:" => {
            let keys: Map<String, Value> = serde_json::from_str(rest).unwrap_or_default();
            let listed: Vec<String> = keys
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            write!(path, "[{}]", listed.join(","))
        }
        _ => write!(path, "[{rest}]"),
    };
    written.expect("writing to a string cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_keys_are_those_that_a_parser_leaves_alone() {
        for (text, plain) in [
            (r#"{"name":"a"}"#, true),
            (r#"{"name":""}"#, true),
            (r#"{"name": "a"}"#, false),
            (r#"{"name":"a","x":"b"}"#, false),
            (r#"{"name":"a\u0041"}"#, false),
            (r#"{"port":1}"#, false),
            (r#"{"a":"b":"c"}"#, false),
        ] {
            assert_eq!(is_plain_key(text), plain, "{text}");
            if plain {
                let parsed: Map<String, Value> = serde_json::from_str(text).unwrap();
                assert_eq!(key_element(&parsed), format!("k:{text}"));
            }
        }
    }
}
