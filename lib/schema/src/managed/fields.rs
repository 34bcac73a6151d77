//! An owner's set of fields with its `FieldsV1` text. Equal sets are parsed once and shared.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError};

use super::set::Set;

/// The text of all remembered sets. A parsed set takes about five times the bytes of its text.
const REMEMBERED_BYTES_MAX: usize = 128 << 10;

/// Recently used sets by their text. It is emptied when it is full.
#[derive(Default)]
struct Remembered {
    sets: HashMap<Box<str>, Fields>,
    bytes: usize,
}

static REMEMBERED: LazyLock<Mutex<Remembered>> = LazyLock::new(Mutex::default);

#[derive(Clone, Debug, Default)]
struct Shared {
    set: Set,
    text: OnceLock<String>,
}

/// A set that is copied only when it changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Fields(Arc<Shared>);

impl From<Set> for Fields {
    fn from(set: Set) -> Self {
        Self(Arc::new(Shared {
            set,
            text: OnceLock::new(),
        }))
    }
}

impl Deref for Fields {
    type Target = Set;

    fn deref(&self) -> &Set {
        &self.0.set
    }
}

impl Fields {
    /// Reads the text of a `FieldsV1`; `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let lock = || REMEMBERED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = lock().sets.get(text) {
            return Some(known.clone());
        }
        let fields = Self::from(Set::parse(text)?);
        if text.len() <= REMEMBERED_BYTES_MAX / 4 {
            let mut remembered = lock();
            let is_full = remembered.bytes + text.len() > REMEMBERED_BYTES_MAX;
            let forgotten = is_full.then(|| std::mem::take(&mut *remembered));
            remembered.bytes += text.len();
            remembered.sets.insert(text.into(), fields.clone());
            drop((remembered, forgotten));
        }
        Some(fields)
    }

    /// Compact and canonical, whatever text the set was read from.
    pub fn text(&self) -> &str {
        self.0.text.get_or_init(|| self.0.set.to_text())
    }

    pub fn edit(&mut self) -> &mut Set {
        let shared = Arc::make_mut(&mut self.0);
        shared.text.take();
        &mut shared.set
    }

    pub fn add(&mut self, other: &Set) {
        if !other.is_within(self) {
            self.edit().add(other);
        }
    }

    pub fn subtract(&mut self, other: &Set) {
        if self.overlaps(other) {
            self.edit().subtract(other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_a_shared_set_leaves_the_others_as_they_are() {
        let text = r#"{"f:a":{},"f:shared":{".":{},"k:{\"name\":\"<\"}":{}}}"#;
        let canonical = r#"{"f:a":{},"f:shared":{".":{},"k:{\"name\":\"\\u003c\"}":{}}}"#;
        let mut changed = Fields::parse(text).unwrap();
        assert_eq!(changed.text(), canonical);
        changed.subtract(&Fields::parse(r#"{"f:shared":{}}"#).unwrap());
        changed.add(&Fields::parse(r#"{"f:b":{}}"#).unwrap());
        assert_eq!(
            changed.text(),
            r#"{"f:a":{},"f:b":{},"f:shared":{"k:{\"name\":\"\\u003c\"}":{}}}"#
        );
        assert_eq!(Fields::parse(text).unwrap().text(), canonical);
    }

    #[test]
    fn remembers_a_bounded_amount() {
        for number in 0..2_000 {
            Fields::parse(&format!(r#"{{"f:{number:0>200}":{{}}}}"#)).unwrap();
        }
        let remembered = REMEMBERED.lock().unwrap();
        assert!(remembered.sets.keys().map(|text| text.len()).sum::<usize>() <= REMEMBERED_BYTES_MAX);
    }
}
