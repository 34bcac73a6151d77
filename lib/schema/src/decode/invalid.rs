//! Decides which values may stay although they do not fit their field.
//!
//! Releases up to 0.5.0 stored such values. An update may keep them, so that their object can be repaired or deleted.

use std::collections::HashMap;

use serde_json::Value;

use super::walk;
use crate::types::{Shape, TypeDef};

/// For the JSON of each invalid value, how often it occurs in each field.
pub(super) type Counts = HashMap<String, HashMap<String, usize>>;

/// The invalid values that a built-in object may have.
pub(super) enum Allowed<'a> {
    None,
    /// Any text in the place of a quantity or time.
    Texts,
    /// Those of the stored version, which are counted when the first one is met.
    Stored(&'a Value, Option<Counts>),
    /// All, and they are counted.
    Counted(&'a mut Counts),
}

impl<'a> From<Option<&'a Value>> for Allowed<'a> {
    fn from(stored: Option<&'a Value>) -> Self {
        stored.map_or(Self::None, |stored| Self::Stored(stored, None))
    }
}

impl Allowed<'_> {
    /// Whether the invalid `value` at `path` in an object of `def` may stay.
    ///
    /// A stored value must be in the same field. List indexes do not count, because items move. A status may repeat any
    /// stored value, as a kubelet does when it reports a container's resources.
    pub(super) fn keeps(&mut self, def: &TypeDef, path: &str, value: &Value, shape: &Shape) -> bool {
        match self {
            Self::None => false,
            Self::Texts => {
                value.is_string() && matches!(shape, Shape::Quantity | Shape::Time | Shape::MicroTime)
            }
            Self::Counted(counts) => {
                let fields = counts.entry(value.to_string()).or_default();
                *fields.entry(without_indexes(path)).or_default() += 1;
                true
            }
            Self::Stored(stored, counts) => {
                let counts = counts.get_or_insert_with(|| count(stored, def));
                counts.get_mut(&value.to_string()).is_some_and(|fields| {
                    path.starts_with("status.") || take_one(fields.entry(without_indexes(path)).or_default())
                })
            }
        }
    }
}

fn count(stored: &Value, def: &TypeDef) -> Counts {
    let mut counts = Counts::new();
    // This fails only if there is no object or it is too deep, and then fewer values are kept.
    _ = walk::fit(
        &mut stored.clone(),
        def,
        Allowed::Counted(&mut counts),
        &mut Vec::new(),
    );
    counts
}

fn take_one(left: &mut usize) -> bool {
    left.checked_sub(1).map(|fewer| *left = fewer).is_some()
}

fn without_indexes(path: &str) -> String {
    path.split(['[', ']']).step_by(2).collect()
}
