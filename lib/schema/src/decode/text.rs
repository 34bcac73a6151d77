//! Parses JSON as Go does, and reports duplicate and unknown fields in document order.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;

use keelson_machinery::excerpt;
use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Number, Value};

use super::{STRICT_ERRORS_MAX, syntax};

/// The value, and `duplicate field "path"` for each duplicate key. The last duplicate wins.
pub(super) fn parse(bytes: &[u8]) -> Result<(Value, Vec<String>), String> {
    read(bytes, None)
}

/// As [`parse`] for a Go struct, where duplicate objects merge. The fields at the paths in `unknown` are
/// reported among the duplicates, in document order.
pub(super) fn parse_struct(bytes: &[u8], unknown: &[String]) -> Result<(Value, Vec<String>), String> {
    read(bytes, Some(unknown))
}

fn read(bytes: &[u8], unknown: Option<&[String]>) -> Result<(Value, Vec<String>), String> {
    let attempt = |text: &str| {
        let mut notes = Notes {
            path: String::new(),
            errors: Vec::new(),
            reported: HashSet::new(),
            merges: unknown.is_some(),
            unknown: unknown.into_iter().flatten().map(String::as_str).collect(),
        };
        let mut reader = serde_json::Deserializer::from_str(text);
        let value = Seed(&mut notes)
            .deserialize(&mut reader)
            .and_then(|value| reader.end().map(|()| value));
        Ok((value.map_err(|why| syntax::describe(text, &why))?, notes.errors))
    };
    // Go replaces invalid UTF-8 and unpaired surrogates instead of rejecting them.
    let text = lossy_utf8(bytes);
    attempt(&text).or_else(|_: String| attempt(&without_unpaired_surrogates(&text)))
}

/// Replaces each byte that is not UTF-8 with U+FFFD, as Go's JSON does.
pub(crate) fn lossy_utf8(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = str::from_utf8(bytes) {
        return text.into();
    }
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text.into()
}

fn without_unpaired_surrogates(mut rest: &str) -> String {
    let code_unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let mut out = String::with_capacity(rest.len());
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        let escape = match (code_unit(rest), rest.get(6..).and_then(code_unit)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => &rest[..12],
            (Some(0xd800..=0xdfff), _) => "\\ufffd",
            _ => rest.get(..2).unwrap_or("\\"),
        };
        out.push_str(escape);
        rest = &rest[escape.len()..];
    }
    out + rest
}

struct Notes<'a> {
    path: String,
    errors: Vec<String>,
    /// The paths that `errors` show.
    reported: HashSet<String>,
    merges: bool,
    unknown: HashSet<&'a str>,
}

impl Notes<'_> {
    /// Reports the current field, unless it has been reported or there is no more room.
    fn report(&mut self, describe: fn(&str) -> String) {
        if self.errors.len() >= STRICT_ERRORS_MAX {
            return;
        }
        let path = excerpt::of(&self.path);
        if !self.reported.contains(&path) {
            self.errors.push(describe(&path));
            self.reported.insert(path);
        }
    }

    fn is_unknown_field(&self) -> bool {
        !self.unknown.is_empty() && self.unknown.contains(excerpt::of(&self.path).as_str())
    }
}

fn merge(earlier: &mut Value, later: Value) {
    match (earlier, later) {
        (Value::Object(earlier), Value::Object(later)) => {
            for (key, value) in later {
                merge(earlier.entry(key).or_insert(Value::Null), value);
            }
        }
        (earlier, later) => *earlier = later,
    }
}

/// Reads one value at the path noted so far.
struct Seed<'a, 'b>(&'a mut Notes<'b>);

impl<'de> DeserializeSeed<'de> for Seed<'_, '_> {
    type Value = Value;

    fn deserialize<D: serde::Deserializer<'de>>(self, reader: D) -> Result<Value, D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_, '_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let notes = self.0;
        let length = notes.path.len();
        let mut list = Vec::new();
        loop {
            notes
                .path
                .extend(["[", itoa::Buffer::new().format(list.len()), "]"]);
            let item = items.next_element_seed(Seed(notes))?;
            notes.path.truncate(length);
            match item {
                Some(item) => list.push(item),
                None => return Ok(Value::Array(list)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let notes = self.0;
        let length = notes.path.len();
        let mut map = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            if length > 0 {
                notes.path.push('.');
            }
            notes.path.push_str(&key);
            match (notes.is_unknown_field(), map.entry(key)) {
                (true, _) => {
                    notes.report(super::unknown_field);
                    entries.next_value::<serde::de::IgnoredAny>()?;
                }
                (false, Entry::Vacant(slot)) => {
                    slot.insert(entries.next_value_seed(Seed(notes))?);
                }
                (false, Entry::Occupied(mut earlier)) => {
                    notes.report(|path| format!("duplicate field {path:?}"));
                    if !notes.merges {
                        earlier.get_mut().take();
                    }
                    merge(earlier.get_mut(), entries.next_value_seed(Seed(notes))?);
                }
            }
            notes.path.truncate(length);
        }
        Ok(Value::Object(map))
    }
}
