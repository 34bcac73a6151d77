//! Stored bytes to the bytes that are served, and back: JSON with the resourceVersion in place.
//!
//! What is served always starts with `{"kind":K,"apiVersion":V,` in the cached version; what is stored carries no
//! resourceVersion. Only the front of an object is looked at, so the cost does not grow with its size.

use std::ops::Range;

use bytes::Bytes;
use keelson_machinery::Value;
use serde_json::Map;

/// Why a stored value cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("invalid stored object: {0}")]
    Shape(String),
    #[error("stored value is encrypted, and no key for it is configured")]
    Encrypted,
}

/// The front of every object of a kind: `{"kind":"Pod","apiVersion":"v1",`.
pub fn head(kind: &str, api_version: &str) -> String {
    format!("{{\"kind\":\"{kind}\",\"apiVersion\":\"{api_version}\",")
}

/// An object as it is served.
#[derive(Debug, PartialEq)]
pub struct Served {
    pub json: Bytes,
    /// Where the `metadata` stand in it.
    pub metadata: Range<u32>,
    /// Where the `labels` map stands in it; empty where there is none.
    pub labels: Range<u32>,
}

/// A stored value in this server's form, with its revision put in.
///
/// # Errors
/// The value has no metadata.
pub fn serve(own: &[u8], revision: i64) -> Result<Served, CodecError> {
    with_revision(own, revision).ok_or_else(|| CodecError::Shape("metadata is missing".to_owned()))
}

/// Puts `resourceVersion` where upstream's encoder writes it: after the name, namespace and uid; or where one stands.
pub fn with_revision(text: &[u8], revision: i64) -> Option<Served> {
    let (json, start, labels) = insert_revision(text, revision)?;
    let metadata = u32::try_from(start).ok()?..u32::try_from(value_end(&json, start)?).ok()?;
    Some(Served {
        json,
        metadata,
        labels,
    })
}

/// The JSON of [`with_revision`], without the scan for the end of the metadata.
pub(crate) fn json_with_revision(text: &[u8], revision: i64) -> Option<Bytes> {
    insert_revision(text, revision).map(|(json, ..)| json)
}

/// The new text, the start of its metadata, and the place of its labels.
fn insert_revision(text: &[u8], revision: i64) -> Option<(Bytes, usize, Range<u32>)> {
    let start = member_start(text, 0, "metadata")?;
    let mut cursor = Members::of(text, start)?;
    let mut insert_at = start + 1;
    let (mut old, mut labels) = (None, None);
    while let Some(key) = cursor.key() {
        // Fields stand in upstream's order: labels come before these.
        if matches!(
            key,
            b"annotations" | b"ownerReferences" | b"finalizers" | b"managedFields"
        ) {
            break;
        }
        let value = cursor.value()?;
        match key {
            b"name" | b"generateName" | b"namespace" | b"selfLink" | b"uid" => insert_at = value.end,
            b"resourceVersion" => old = Some(value),
            b"labels" => {
                labels = Some(value);
                break;
            }
            _ => {}
        }
    }
    let number = format!("\"{revision}\"");
    let mut out = Vec::with_capacity(text.len() + 32);
    match old {
        Some(old) => {
            out.extend_from_slice(&text[..old.start]);
            out.extend_from_slice(number.as_bytes());
            out.extend_from_slice(&text[old.end..]);
        }
        None => {
            let first = insert_at == start + 1;
            let rest = &text[insert_at..];
            out.extend_from_slice(&text[..insert_at]);
            if !first {
                out.push(b',');
            }
            out.extend_from_slice(b"\"resourceVersion\":");
            out.extend_from_slice(number.as_bytes());
            if first && rest.first() != Some(&b'}') {
                out.push(b',');
            }
            out.extend_from_slice(rest);
        }
    }
    let (before, after) = (text.len(), out.len());
    let shift = |at: usize| u32::try_from(at + after - before).unwrap_or(0);
    let labels = labels.map_or(0..0, |range| shift(range.start)..shift(range.end));
    Some((out.into(), start, labels))
}

/// The top-level parts of an object that `paths` (`part.key`, ...) lie in, without the lists that no path names.
/// A path of one part may be an alias, so it yields the whole object.
pub fn parts(served: &Served, paths: &[impl AsRef<str>]) -> Value {
    let text = &served.json[..];
    let parse = |range: Range<usize>| serde_json::from_slice(&text[range]).unwrap_or(Value::Null);
    let split = |path| AsRef::<str>::as_ref(path).split_once('.').map(|(part, _)| part);
    let Some(wanted) = paths.iter().map(split).collect::<Option<Vec<&str>>>() else {
        return parse(0..text.len());
    };
    let mut found = Map::new();
    // Only kind and version stand before the metadata.
    let mut members = Members {
        text,
        at: served.metadata.end as usize,
    };
    let is_selected = |key: &[u8]| paths.iter().any(|path| path.as_ref().as_bytes().ends_with(key));
    let is_found = |found: &Map<String, Value>, part: &str| part == "metadata" || found.contains_key(part);
    while !wanted.iter().all(|part| is_found(&found, part))
        && let Some(key) = members.key()
    {
        let part = wanted.iter().find(|wanted| wanted.as_bytes() == key);
        let pruned = part.and_then(|_| without_lists(&mut members, is_selected));
        let value = pruned.or_else(|| members.value().filter(|_| part.is_some()).map(parse));
        found.extend(part.map(|part| (*part).to_owned()).zip(value));
    }
    Value::Object(found)
}

/// An object with only these members of its top-level parts.
pub(crate) fn picked(text: &[u8], paths: &[(&str, &str)]) -> Value {
    let mut found = Value::Object(Map::new());
    for &(part, key) in paths {
        if let Some(range) = member_start(text, 0, part).and_then(|at| member(text, at, key)) {
            found[part][key] = serde_json::from_slice(&text[range]).unwrap_or(Value::Null);
        }
    }
    found
}

/// Takes the next value of `parent` if it is an object, skipping its lists unless `keep` accepts their key.
fn without_lists(parent: &mut Members, keep: impl Fn(&[u8]) -> bool) -> Option<Value> {
    let text = parent.text;
    let (mut members, mut kept) = (Members::of(text, parent.at)?, Vec::new());
    while let Some((key, whole, value)) = members.next() {
        if text[value.start] != b'[' || keep(key) {
            kept.push(&text[whole]);
        }
    }
    let object = serde_json::from_slice(&[b"{", &kept.join(&b',')[..], b"}"].concat()).ok()?;
    parent.at = members.at + 1;
    Some(object)
}

/// The object with an empty `managedFields`; `None` if it has none.
pub(crate) fn without_managed_fields(text: &[u8]) -> Option<Vec<u8>> {
    let list = member(text, member_start(text, 0, "metadata")?, "managedFields")?;
    Some([&text[..list.start], b"[]", &text[list.end..]].concat())
}

/// The object without the member `managedFields`; `None` if it has none.
pub(crate) fn without_owners(text: &[u8]) -> Option<Bytes> {
    let member = whole_member(text, member_start(text, 0, "metadata")?, "managedFields")?;
    Some([&text[..member.start], &text[member.end..]].concat().into())
}

/// The value of a member of the object that starts at `at`.
pub fn member(text: &[u8], at: usize, name: &str) -> Option<Range<usize>> {
    let start = member_start(text, at, name)?;
    Some(start..value_end(text, start)?)
}

/// As [`member`], among the members after the value that ends at `at`.
pub(crate) fn member_after(text: &[u8], at: usize, name: &str) -> Option<Range<usize>> {
    let mut members = Members { text, at };
    std::iter::from_fn(|| members.next())
        .find_map(|(key, _, value)| (key == name.as_bytes()).then_some(value))
}

/// The bytes to cut out to remove a member: its key, its value and one adjoining comma.
pub(crate) fn whole_member(text: &[u8], at: usize, name: &str) -> Option<Range<usize>> {
    let value = member(text, at, name)?;
    let start = value.start - name.len() - r#""":"#.len();
    Some(match (text[start - 1], text.get(value.end)) {
        (b',', _) => start - 1..value.end,
        (_, Some(b',')) => start..value.end + 1,
        _ => start..value.end,
    })
}

/// The start of [`member`], which is found without reading the value.
pub(crate) fn member_start(text: &[u8], at: usize, name: &str) -> Option<usize> {
    let mut members = Members::of(text, at)?;
    while members.key()? != name.as_bytes() {
        members.value()?;
    }
    Some(members.at)
}

/// Where the objects of `managedFields` that name the owned fields stand, in metadata that stand at `metadata`.
pub fn owned_fields(text: &[u8], metadata: Range<usize>) -> Vec<Range<usize>> {
    field_sets_in(text, metadata.start)
}

/// As [`owned_fields`]; `None` if the object has no metadata.
pub(crate) fn field_sets(text: &[u8]) -> Option<Vec<Range<usize>>> {
    Some(field_sets_in(text, member_start(text, 0, "metadata")?))
}

fn field_sets_in(text: &[u8], metadata: usize) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let Some(list) = member_start(text, metadata, "managedFields") else {
        return found;
    };
    let mut at = list + 1;
    while let Some(mut members) = Members::of(text, at) {
        while let Some((key, _, value)) = members.next() {
            if key == b"fieldsV1" {
                found.push(value);
            }
        }
        // Behind the entry's brace and the comma.
        at = members.at + 2;
    }
    found
}

/// A member of a compact JSON object, as written.
pub(crate) struct Member<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// The quoted key, the colon and the value.
    pub text: &'a [u8],
}

pub(crate) fn members(object: &[u8]) -> impl Iterator<Item = Member<'_>> {
    let mut members = Members::of(object, 0);
    std::iter::from_fn(move || {
        let (key, text, value) = members.as_mut()?.next()?;
        Some(Member {
            key,
            value: &object[value],
            text: &object[text],
        })
    })
}

/// The items of a compact JSON list.
pub(crate) fn items(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut at = 1;
    std::iter::from_fn(move || {
        let item = &list[at..value_end(list, at)?];
        at += item.len() + 1;
        (!item.is_empty()).then_some(item)
    })
}

/// Walks the members of a compact JSON object without parsing their values.
struct Members<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Members<'a> {
    fn of(text: &'a [u8], at: usize) -> Option<Self> {
        (text.get(at) == Some(&b'{')).then_some(Self { text, at: at + 1 })
    }

    /// Key (as written), place of the whole member, place of its value.
    fn next(&mut self) -> Option<(&'a [u8], Range<usize>, Range<usize>)> {
        let (key, value) = (self.key()?, self.value()?);
        Some((key, value.start - key.len() - r#""":"#.len()..value.end, value))
    }

    /// The next key as written. Its value must be taken before another key.
    fn key(&mut self) -> Option<&'a [u8]> {
        if self.text.get(self.at) == Some(&b',') {
            self.at += 1;
        }
        let start = self.at;
        if self.text.get(start) != Some(&b'"') {
            return None;
        }
        let key_end = string_end(self.text, start)?;
        if self.text.get(key_end) != Some(&b':') {
            return None;
        }
        self.at = key_end + 1;
        Some(&self.text[start + 1..key_end - 1])
    }

    fn value(&mut self) -> Option<Range<usize>> {
        let start = self.at;
        self.at = value_end(self.text, start)?;
        Some(start..self.at)
    }
}

/// The deepest nesting of objects and lists in a JSON text.
pub(crate) fn depth(text: &[u8]) -> usize {
    let (mut depth, mut deepest, mut at) = (0_usize, 0, 0);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => at = string_end(text, at).unwrap_or(text.len()) - 1,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => (deepest, depth) = (deepest.max(depth), depth.saturating_sub(1)),
            _ => {}
        }
        at += 1;
    }
    deepest
}

fn string_end(text: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        while let Some(word) = text.get(at..)?.first_chunk::<8>() {
            let plain = plain_bytes(*word);
            at += plain;
            if plain < word.len() {
                break;
            }
        }
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// The number of bytes before the first quote or backslash. Most strings are too short for `memchr` to pay off.
fn plain_bytes(word: [u8; 8]) -> usize {
    let each = |byte: u8| u64::from_le_bytes([byte; 8]);
    // The lowest set bit is in the first zero byte.
    let zeros = |bytes: u64| bytes.wrapping_sub(each(1)) & !bytes & each(0x80);
    let word = u64::from_le_bytes(word);
    let found = zeros(word ^ each(b'"')) | zeros(word ^ each(b'\\'));
    found.trailing_zeros() as usize / 8
}

fn value_end(text: &[u8], start: usize) -> Option<usize> {
    match text.get(start)? {
        b'"' => string_end(text, start),
        b'{' | b'[' => {
            let (mut depth, mut at) = (0_usize, start);
            loop {
                match text.get(at)? {
                    b'"' => {
                        at = string_end(text, at)?;
                        continue;
                    }
                    b'{' | b'[' => depth += 1,
                    b'}' | b']' => depth -= 1,
                    _ => {}
                }
                at += 1;
                if depth == 0 {
                    return Some(at);
                }
            }
        }
        _ => {
            let length = text[start..]
                .iter()
                .position(|byte| matches!(byte, b',' | b'}' | b']'))?;
            Some(start + length)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(stored: &str, served: &str) {
        let out = with_revision(stored.as_bytes(), 7).unwrap();
        assert_eq!(std::str::from_utf8(&out.json).unwrap(), served);
        let metadata = &out.json[out.metadata.start as usize..out.metadata.end as usize];
        let parsed: Value = serde_json::from_slice(&out.json).unwrap();
        assert_eq!(
            serde_json::from_slice::<Value>(metadata).unwrap(),
            parsed["metadata"]
        );
        let labels = &out.json[out.labels.start as usize..out.labels.end as usize];
        if !labels.is_empty() {
            let parsed: Value = serde_json::from_slice(labels).unwrap();
            assert_eq!(parsed["a"], "b");
        }
    }

    #[test]
    fn the_revision_goes_where_upstream_writes_it() {
        check(
            r#"{"kind":"A","metadata":{"name":"x","uid":"u","creationTimestamp":null,"labels":{"a":"b"}},"s":1}"#,
            r#"{"kind":"A","metadata":{"name":"x","uid":"u","resourceVersion":"7","creationTimestamp":null,"labels":{"a":"b"}},"s":1}"#,
        );
        check(r#"{"metadata":{}}"#, r#"{"metadata":{"resourceVersion":"7"}}"#);
        check(
            r#"{"metadata":{"generation":1}}"#,
            r#"{"metadata":{"resourceVersion":"7","generation":1}}"#,
        );
    }

    #[test]
    fn owned_fields_are_found_in_order() {
        let text = br#"{"kind":"A","metadata":{"name":"x","managedFields":[{"manager":"m","fieldsV1":{"f:a":{}}},{"manager":"n"},{"fieldsV1":{"f:b":{"fieldsV1":{}}},"subresource":"s"}]},"spec":{"managedFields":[{"fieldsV1":{}}]}}"#;
        let metadata = member(text, 0, "metadata").unwrap();
        let found: Vec<&str> = owned_fields(text, metadata.clone())
            .into_iter()
            .map(|place| std::str::from_utf8(&text[place]).unwrap())
            .collect();
        assert_eq!(found, [r#"{"f:a":{}}"#, r#"{"f:b":{"fieldsV1":{}}}"#]);
        // Cut anywhere, it ends.
        for end in 0..metadata.end {
            let _ = owned_fields(&text[..end], metadata.clone());
        }
        for odd in [
            &br#"{"metadata":{"managedFields":7}}"#[..],
            br#"{"metadata":{"managedFields":[[{}],{}]}}"#,
        ] {
            let metadata = member(odd, 0, "metadata").unwrap();
            assert!(owned_fields(odd, metadata).is_empty());
        }
    }

    #[test]
    fn parts_are_what_the_paths_name() {
        let text = br#"{"kind":"A","metadata":{"name":"x"},"spec":{"big":[1,{"spec":2}],"a":"b","c":{"d":1}},"status":{"e":true},"z":1}"#;
        let served = with_revision(text, 7).unwrap();
        let want = json!({"spec": {"big": [1, {"spec": 2}], "a": "b", "c": {"d": 1}}});
        assert_eq!(parts(&served, &["spec.a", "spec.big", "none.x"]), want);
        assert_eq!(
            parts(&served, &["spec.a"]),
            json!({"spec": {"a": "b", "c": {"d": 1}}})
        );
        let whole: Value = serde_json::from_slice(&served.json).unwrap();
        assert_eq!(parts(&served, &["spec.a", "z"]), whole, "a path of one part");
    }

    #[test]
    fn every_kind_reads_its_fields_out_of_the_parts() {
        let object = json!({
            "metadata": {"name": "x", "namespace": "y"}, "type": "t", "reason": "r", "reportingComponent": "c",
            "spec": {"nodeName": "n", "restartPolicy": "Always", "schedulerName": "s", "serviceAccountName": "a",
                "hostNetwork": true, "unschedulable": true, "signerName": "g", "driver": "d"},
            "status": {"phase": "Running", "podIP": "1.2.3.4", "podIPs": [{"ip": "1.2.3.4"}], "replicas": 3,
                "succeeded": 2, "nominatedNodeName": "m"},
        });
        let served = with_revision(object.to_string().as_bytes(), 7).unwrap();
        for kind in keelson_kinds::kinds() {
            let own = |fields: Vec<(keelson_machinery::gvk::Name, String)>| -> Vec<_> {
                fields
                    .into_iter()
                    .filter(|(name, _)| !name.starts_with("metadata."))
                    .collect()
            };
            let from_parts = kind.selectable_fields(&parts(&served, kind.selectable_field_names()));
            assert_eq!(
                own(from_parts),
                own(kind.selectable_fields(&object)),
                "{}",
                kind.info().resource
            );
        }
    }

    #[test]
    fn an_old_revision_is_replaced() {
        check(
            r#"{"metadata":{"name":"x","resourceVersion":"123456","labels":{"a":"b"}}}"#,
            r#"{"metadata":{"name":"x","resourceVersion":"7","labels":{"a":"b"}}}"#,
        );
        check(
            r#"{"metadata":{"resourceVersion":"3","name":"x"}}"#,
            r#"{"metadata":{"resourceVersion":"7","name":"x"}}"#,
        );
    }

    #[test]
    fn texts_that_are_no_objects_give_nothing() {
        for text in [
            "",
            "{",
            "[]",
            r#"{"metadata":"#,
            r#"{"metadata":{"a"#,
            "nope",
            r#"{"metadata":[1]}"#,
        ] {
            assert!(with_revision(text.as_bytes(), 1).is_none(), "{text}");
        }
    }

    #[test]
    fn strings_end_at_their_first_unescaped_quote() {
        for before in 0..20 {
            for middle in ["", r#"\""#, r"\\", r#"\\\""#, "é#]!"] {
                for after in 0..10 {
                    let string = format!("\"{}{middle}{}\"", "a".repeat(before), "b".repeat(after));
                    let followed = format!("{string},\"another\"");
                    assert_eq!(string_end(string.as_bytes(), 0), Some(string.len()));
                    assert_eq!(string_end(followed.as_bytes(), 0), Some(string.len()));
                    assert_eq!(string_end(&string.as_bytes()[..string.len() - 1], 0), None);
                }
            }
        }
        assert_eq!(string_end(br#""abcdefg\"#, 0), None);
    }

    #[test]
    fn picks_only_direct_members_of_the_named_parts() {
        let text = br#"{"metadata":{"labels":{"uid":"no","x":"no"},"uid":"u"},"spec":{"a":[1],"b":2},"z":1}"#;
        let paths = [
            ("metadata", "uid"),
            ("metadata", "x"),
            ("spec", "a"),
            ("none", "a"),
            ("z", "a"),
        ];
        let want = json!({"metadata": {"uid": "u"}, "spec": {"a": [1]}});
        assert_eq!(picked(text, &paths), want);
    }
}
