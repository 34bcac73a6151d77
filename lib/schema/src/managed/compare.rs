//! The fields that a write adds, modifies and removes.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::element::{Element, field_element};
use super::set::Set;
use super::typed::{Type, item_element, items, joined};
use crate::types::TypeDef;

/// How a new value differs from an old one.
#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    pub added: Set,
    pub modified: Set,
    pub removed: Set,
}

/// Compares two objects as if neither had `managedFields`, without a copy of either.
pub(super) fn compare_objects(old: &Value, new: &Value, def: &TypeDef) -> Comparison {
    let of = Type::Struct(def);
    let mut found = Comparison::default();
    let metadata = (old.get("metadata"), new.get("metadata"));
    let metadata_type = of.child("metadata").map_or(Type::Untyped, |(child, _)| child);
    compare_maps(&mut found, Some(old), Some(new), of, Some("metadata"));
    if metadata.0 != metadata.1 {
        let between = compare_but(metadata.0, metadata.1, metadata_type, Some("managedFields"));
        found.put(field_element("metadata"), between);
    }
    found
}

/// Compares two values of a type; items without their key are passed over.
pub(super) fn compare(old: Option<&Value>, new: Option<&Value>, of: Type<'_>) -> Comparison {
    compare_but(old, new, of, None)
}

/// Compares two values; of maps without the entry `but`.
fn compare_but(old: Option<&Value>, new: Option<&Value>, of: Type<'_>, but: Option<&str>) -> Comparison {
    let mut found = Comparison::default();
    let (old, new) = match (old, new) {
        (None, None) => return found,
        (None, Some(new)) if but.is_none() => {
            found.added = all_paths(new, of);
            return found;
        }
        pair => pair,
    };
    let is_map = [old, new].into_iter().flatten().any(|value| of.is_map(value));
    // Without a definition, a map can replace a scalar or list. That changes the value, and also adds or removes the entries.
    let is_whole = |value: &Value| matches!(of, Type::Untyped) && !value.is_object() && !value.is_null();
    let hollow = |value: Option<&Value>| match value {
        Some(Value::Object(map)) => map.is_empty(),
        Some(Value::Array(items)) => items.is_empty(),
        None | Some(Value::Null) => true,
        Some(_) => false,
    };
    let apart = (is_map || of.is_list()) && !(hollow(old) && hollow(new));
    if apart && of.is_list() {
        compare_lists(&mut found, old, new, of);
    } else if apart {
        compare_maps(&mut found, old, new, of, but);
    }
    match (old, new) {
        (None, _) => found.added.member = true,
        (_, None) => found.removed.member = true,
        (Some(old), Some(new)) if (!apart || is_whole(old) || is_whole(new)) && old != new => {
            found.modified.member = true
        }
        _ => {}
    }
    found
}

/// The paths that a new value adds. Most of a created object takes this shortcut.
fn all_paths(value: &Value, of: Type<'_>) -> Set {
    match value {
        Value::Object(map) if of.is_map(value) => {
            let mut set = Set::with_capacity(true, map.len());
            for (name, value) in map {
                let child = match value.is_object() || value.is_array() {
                    true => all_paths(value, of.child(name).map_or(Type::Untyped, |(child, _)| child)),
                    false => Set::leaf(),
                };
                set.put(field_element(name), child);
            }
            set
        }
        Value::Array(items) if of.is_list() => {
            let child = |item| Some((item_element(item, of).ok()?, all_paths(item, of.item())));
            // Items that share a key are owned together, as one atomic value.
            Set::of(true, items.iter().filter_map(child).collect(), |_, first| {
                *first = Set::leaf()
            })
        }
        _ => Set::leaf(),
    }
}

impl Comparison {
    fn put(&mut self, element: Element, child: Comparison) {
        for (set, child) in [
            (&mut self.modified, child.modified),
            (&mut self.removed, child.removed),
        ] {
            if !child.is_empty() {
                set.put(element.clone(), child);
            }
        }
        self.added.put(element, child.added);
    }
}

fn compare_maps(
    found: &mut Comparison,
    old: Option<&Value>,
    new: Option<&Value>,
    of: Type<'_>,
    but: Option<&str>,
) {
    let none = Map::new();
    let old = old.and_then(Value::as_object).unwrap_or(&none);
    let new = new.and_then(Value::as_object).unwrap_or(&none);
    for (name, before, after) in joined(old, new) {
        if Some(name.as_str()) == but || before == after {
            continue;
        }
        let child_type = of.child(name).map_or(Type::Untyped, |(child, _)| child);
        found.put(field_element(name), compare(before, after, child_type));
    }
}

/// A list's items by their elements; items without their key are passed over.
fn keyed<'a>(value: Option<&'a Value>, of: Type<'_>) -> BTreeMap<Element, Vec<&'a Value>> {
    let mut by_element: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for item in value.map(items).unwrap_or_default() {
        if let Ok(element) = item_element(item, of) {
            by_element.entry(element).or_default().push(item);
        }
    }
    by_element
}

fn compare_lists(found: &mut Comparison, old: Option<&Value>, new: Option<&Value>, of: Type<'_>) {
    if old == new {
        return;
    }
    let (old, new) = (keyed(old, of), keyed(new, of));
    for (element, before, after) in joined(&old, &new) {
        let sides = [before, after].map(|side| side.map_or(&[][..], Vec::as_slice));
        if sides[0] == sides[1] {
            continue;
        }
        let [before, after] = sides.map(|items| (items.len() == 1).then(|| items[0]));
        let mut difference = compare(before, after, of.item());
        // Items that share a key are owned together, as one atomic value.
        match sides.map(|items| items.len() > 1) {
            [true, true] => difference.modified.member = true,
            [true, false] => difference.removed.member = true,
            [false, true] => difference.added.member = true,
            [false, false] => {}
        }
        found.put(element.clone(), difference);
    }
}
