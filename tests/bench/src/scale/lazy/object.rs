//! A lazily parsed, copy-on-write object over compact JSON.

use keelson_schema::json;
use serde_json::Value;

/// The keys that identify a list's items in the measured objects. Other items are merged by position.
const MERGE_KEYS: [&str; 2] = ["name", "type"];

/// An update parses only the levels that its request names, and keeps only those that it changes.
pub(super) enum Object<'a> {
    Stored(&'a [u8]),
    Given(&'a Value),
    Map(Vec<(&'a [u8], Self)>),
    List(Vec<Self>),
}

impl<'a> Object<'a> {
    /// Returns whether anything changed, so the update needs no comparison.
    pub(super) fn merge(&mut self, given: &'a Value) -> bool {
        let merged = match (&*self, given) {
            (Self::Stored(text @ [b'{', ..]), Value::Object(given)) => merge_map(text, given),
            (Self::Stored(text @ [b'[', ..]), Value::Array(given)) => merge_list(text, given),
            (Self::Stored(text), _) if equals(text, given) => None,
            _ => Some(Self::Given(given)),
        };
        merged.map(|merged| *self = merged).is_some()
    }

    /// Copies the untouched text.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Stored(text) => out.extend_from_slice(text),
            Self::Given(value) => json::write_untyped(out, value),
            Self::Map(members) => write_all(out, *b"{}", members, |out, (key, value)| {
                out.push(b'"');
                out.extend_from_slice(key);
                out.extend_from_slice(b"\":");
                value.write(out);
            }),
            Self::List(items) => write_all(out, *b"[]", items, |out, item| item.write(out)),
        }
    }

    fn has(&self, name: &str, value: &Value) -> bool {
        let Self::Stored(text) = self else { return false };
        members(text).any(|(key, own)| key == name.as_bytes() && equals(own, value))
    }
}

fn merge_map<'a>(text: &'a [u8], given: &'a serde_json::Map<String, Value>) -> Option<Object<'a>> {
    let mut own = Vec::from_iter(members(text).map(|(key, value)| (key, Object::Stored(value))));
    let mut has_changed = false;
    for (name, value) in given {
        let index = own
            .iter()
            .position(|(key, _)| *key == name.as_bytes())
            .unwrap_or(own.len());
        own.extend((index == own.len()).then_some((name.as_bytes(), Object::Stored(b"null"))));
        has_changed |= own[index].1.merge(value);
    }
    has_changed.then_some(Object::Map(own))
}

fn merge_list<'a>(text: &'a [u8], given: &'a [Value]) -> Option<Object<'a>> {
    let (mut own, mut has_changed) = (Vec::from_iter(parts(text).map(Object::Stored)), false);
    for (position, item) in given.iter().enumerate() {
        let key = MERGE_KEYS
            .into_iter()
            .find_map(|name| Some((name, item.get(name)?)));
        let index = key.map_or(Some(position), |(name, value)| {
            own.iter().position(|own| own.has(name, value))
        });
        let index = index.unwrap_or(own.len());
        own.extend((index == own.len()).then_some(Object::Stored(b"null")));
        has_changed |= own[index].merge(item);
    }
    has_changed.then_some(Object::List(own))
}

fn equals(text: &[u8], value: &Value) -> bool {
    match (text, value) {
        ([b'"', inner @ .., b'"'], Value::String(string)) if !inner.contains(&b'\\') => {
            inner == string.as_bytes()
        }
        _ => serde_json::from_slice::<Value>(text).is_ok_and(|own| own == *value),
    }
}

fn write_all<T>(out: &mut Vec<u8>, [open, close]: [u8; 2], all: &[T], write: impl Fn(&mut Vec<u8>, &T)) {
    out.push(open);
    for (index, one) in all.iter().enumerate() {
        out.extend((index > 0).then_some(b','));
        write(out, one);
    }
    out.push(close);
}

/// The unquoted keys of a map, with the text of their values.
pub(super) fn members(map: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut parts = parts(map);
    std::iter::from_fn(move || Some((parts.next().map(|key| &key[1..key.len() - 1])?, parts.next()?)))
}

/// The items of a list, or the keys and values of a map.
pub(super) fn parts(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let (start, mut depth) = (at + 1, 0_usize);
        loop {
            at += 1;
            match text.get(at)? {
                b'"' => at = closing_quote(text, at)?,
                b',' | b':' | b'}' | b']' if depth == 0 => return (at > start).then(|| &text[start..at]),
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
        }
    })
}

fn closing_quote(text: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += 1 + memchr::memchr2(b'"', b'\\', text.get(at + 1..)?)?;
        if text[at] == b'"' {
            return Some(at);
        }
        at += 1;
    }
}
