//! A cached object's labels, sorted by key and stored once for all objects that have the same, and their index terms.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use bytes::Bytes;
use keelson_machinery::Value;
use keelson_machinery::labels::{Operator, Requirement, Selector};

use super::text::Interner;

/// Ends each key and each value. UTF-8 never contains this byte.
const END: u8 = 0xff;
/// A requirement with more values is not looked up in an index.
const INDEXED_VALUES_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Labels(Bytes);

impl Labels {
    /// `json` is a map of labels, or empty. Values that are not strings are left out.
    pub(super) fn new(json: &[u8], interner: &Interner) -> Self {
        if json.is_empty() {
            return Self::default();
        }
        let parsed: Value;
        // Valid labels have no escapes, so they can be borrowed.
        let sorted: BTreeMap<&str, &str> = match serde_json::from_slice(json) {
            Ok(borrowed) => borrowed,
            Err(_) => {
                parsed = serde_json::from_slice(json).unwrap_or_default();
                let all = parsed.as_object().into_iter().flatten();
                all.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)))
                    .collect()
            }
        };
        let mut bytes = Vec::with_capacity(json.len());
        for text in sorted.into_iter().flat_map(|(key, value)| [key, value]) {
            bytes.extend_from_slice(text.as_bytes());
            bytes.push(END);
        }
        Self(interner.of(&bytes))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.len()
    }

    fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut start = 0;
        let mut texts = memchr::memchr_iter(END, &self.0)
            .map(move |end| &self.0[std::mem::replace(&mut start, end + 1)..end]);
        std::iter::from_fn(move || texts.next().zip(texts.next()))
    }

    /// Requirements are sorted by key too, so this takes one pass over both.
    pub(super) fn matches(&self, selector: &Selector) -> bool {
        let mut pairs = self.pairs().peekable();
        let holds = |requirement: &Requirement| {
            let wanted = requirement.key.as_bytes();
            while pairs.next_if(|(key, _)| *key < wanted).is_some() {}
            let found = pairs.peek().filter(|(key, _)| *key == wanted);
            requirement.matches(found.and_then(|(_, value)| std::str::from_utf8(value).ok()))
        };
        selector.requirements().is_some_and(|all| all.iter().all(holds))
    }

    pub(super) fn terms(&self) -> impl Iterator<Item = Term> {
        self.pairs().map(|(key, value)| Term {
            key: digest(key),
            value: digest(value),
        })
    }

    /// A map, or null if there are none.
    pub(super) fn to_value(&self) -> Value {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        match self.0.is_empty() {
            true => Value::Null,
            false => self
                .pairs()
                .map(|(key, value)| (text(key), text(value)))
                .collect(),
        }
    }
}

/// Stands for a text in an index, which therefore holds no strings. A collision only adds a candidate.
pub(super) type Digest = u32;

/// Random for each process, so that no client can choose labels that collide.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

pub(super) fn digest(text: impl AsRef<[u8]>) -> Digest {
    HASHER.hash_one(text.as_ref()) as Digest
}

/// A label in an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Term {
    pub(super) key: Digest,
    pub(super) value: Digest,
}

/// For each requirement that lists its values, the terms of which a selected object has one.
pub(super) fn required_terms(selector: &Selector) -> impl Iterator<Item = Vec<Term>> {
    let listing = selector.requirements().into_iter().flatten().filter(|one| {
        matches!(
            one.operator,
            Operator::In | Operator::Equals | Operator::DoubleEquals
        ) && one.values.len() <= INDEXED_VALUES_MAX
    });
    listing.map(|one| {
        let key = digest(&one.key);
        let values = one.values.iter().map(digest);
        values.map(|value| Term { key, value }).collect()
    })
}

/// The keys that every selected object has.
pub(super) fn required_keys(selector: &Selector) -> impl Iterator<Item = Digest> {
    let all = selector.requirements().into_iter().flatten();
    all.filter(|one| !one.matches(None)).map(|one| digest(&one.key))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn equal_labels_are_stored_once_in_any_order_or_spelling() {
        let interner = Interner::default();
        let texts = [
            r#"{"a":"","b":"1"}"#,
            r#"{"b":"1","a":""}"#,
            r#"{"\u0061":"","b":"1","c":null}"#,
        ];
        let all = texts.map(|text| Labels::new(text.as_bytes(), &interner));
        for labels in &all {
            assert_eq!(labels.to_value(), json!({"a": "", "b": "1"}));
            assert_eq!(labels.0.as_ptr(), all[0].0.as_ptr());
        }
        assert_eq!(Labels::new(b"", &interner).to_value(), Value::Null);
    }
}
