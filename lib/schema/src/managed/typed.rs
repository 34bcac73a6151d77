//! Values seen through their definition: the fields they hold, how one merges into another, and what
//! is left when fields are removed (`sigs.k8s.io/structured-merge-diff`).

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, HashSet};

use keelson_machinery::{excerpt, go};
use serde_json::{Map, Value};
use smallvec::SmallVec;

use super::element::{Element, field_element, key_element, push_element, value_element};
use super::set::Set;
use crate::types::{FieldDef, ListType, MapType, Shape, TypeDef};

/// Maximum errors reported for one configuration.
const ERRORS_MAX: usize = 100;

/// How a value is taken apart.
#[derive(Clone, Copy)]
pub(super) enum Type<'a> {
    /// Owned as a whole.
    Leaf,
    Struct(&'a TypeDef),
    /// A map of values of one shape; items may be owned as a whole.
    Map(&'a Shape, bool),
    /// A map whose values merge as the first of these fields. The others are the values of the maps within.
    MapOf(&'a [FieldDef]),
    Set(&'a Shape),
    /// A list whose items are known by these fields.
    Keyed(&'a Shape, &'a FieldDef),
    /// Without definition: maps are taken apart, all else is owned as a whole.
    Untyped,
}

impl<'a> Type<'a> {
    /// `values` are the field's [`TypeDef::map_values`].
    fn of_field(field: &'a FieldDef, values: &'a [FieldDef]) -> Self {
        let atomic = field.map_type == Some(MapType::Atomic);
        match &field.shape {
            Shape::List(item) => match field.list_type {
                Some(ListType::Set) => Self::Set(item),
                Some(ListType::Map) => Self::Keyed(item, field),
                _ => Self::Leaf,
            },
            Shape::Object(_) | Shape::Map(_) if atomic => Self::Leaf,
            Shape::Map(_) if !values.is_empty() => Self::MapOf(values),
            Shape::Map(item) => Self::Map(item, field.item_atomic),
            other => Self::of_shape(other),
        }
    }

    fn of_shape(shape: &'a Shape) -> Self {
        match shape {
            Shape::Object(def) => Self::Struct(def),
            Shape::Map(item) => Self::Map(item, false),
            Shape::Any | Shape::SchemaOrArray(_) | Shape::SchemaOrBool(_) | Shape::SchemaOrStrings(_) => {
                Self::Untyped
            }
            _ => Self::Leaf,
        }
    }

    /// The type of a field or entry, and whether it is a declared field.
    pub(super) fn child(self, name: &str) -> Option<(Type<'a>, bool)> {
        match self {
            Self::Struct(def) => match def.field(name) {
                Some(FieldDef {
                    shape: Shape::Any, ..
                }) if is_built_in(def) => Some((Self::Leaf, true)),
                Some(field) => {
                    let values = def.map_values.get(name).map(Vec::as_slice);
                    Some((Self::of_field(field, values.unwrap_or_default()), true))
                }
                None if def.preserve_unknown => Some((Self::Untyped, false)),
                None => None,
            },
            Self::Map(_, true) => Some((Self::Leaf, false)),
            Self::Map(item, false) => Some((Self::of_shape(item), false)),
            Self::MapOf([value, within @ ..]) => Some((Self::of_field(value, within), false)),
            Self::Untyped => Some((Self::Untyped, false)),
            _ => None,
        }
    }

    fn child_shape(self, name: &str) -> Option<&'a Shape> {
        match self {
            Self::Struct(def) => def.field(name).map(|field| &field.shape),
            Self::Map(item, _) => Some(item),
            Self::MapOf([value, ..]) => Some(&value.shape),
            _ => None,
        }
    }

    /// The type of an item of a list.
    pub(super) fn item(self) -> Type<'a> {
        match self {
            Self::Keyed(_, field) if field.item_atomic => Self::Leaf,
            Self::Keyed(item, _) => Self::of_shape(item),
            _ => Self::Leaf,
        }
    }

    /// Taken apart as a map; lists are not.
    pub(super) fn is_map(self, value: &Value) -> bool {
        match self {
            Self::Struct(_) | Self::Map(..) | Self::MapOf(_) => true,
            Self::Untyped => value.is_object(),
            _ => false,
        }
    }

    pub(super) fn is_list(self) -> bool {
        matches!(self, Self::Set(_) | Self::Keyed(..))
    }
}

/// The element of an item of a list.
///
/// # Errors
/// The missing key, where it has no default.
pub(super) fn item_element(item: &Value, list: Type<'_>) -> Result<Element, String> {
    match list {
        Type::Set(_) if item.is_null() => {
            return Err("associative list without keys has an element that's an explicit null".to_owned());
        }
        _ if item.is_null() => {
            return Err("associative list with keys may not have a null element".to_owned());
        }
        _ => {}
    }
    let Type::Keyed(shape, field) = list else {
        return Ok(value_element(item));
    };
    if !item.is_object() {
        return Err("associative list with keys may not have non-map elements".to_owned());
    }
    let mut keys = SmallVec::<[_; 2]>::new();
    for key in &field.map_keys {
        let default = || {
            let def = shape.object()?;
            let key = def.field(key)?;
            // In built-in kinds, a key that is always written defaults to its zero value.
            let always_written = is_built_in(def)
                && !key.pointer
                && (!key.omitempty || def.go_name() == "LocalObjectReference");
            key.default
                .clone()
                .or_else(|| always_written.then(|| crate::decode::zero(&key.shape)))
        };
        let given = item.get(&**key).filter(|value| !value.is_null());
        if let Some(value) = given.map(Cow::Borrowed).or_else(|| default().map(Cow::Owned)) {
            keys.push((key, value));
        }
    }
    if keys.is_empty() {
        let names: Vec<String> = field.map_keys.iter().map(|key| format!("{key:?}")).collect();
        return Err(format!(
            "associative list with keys has an element that omits all key fields [{}] \
             (and doesn't have default values for any key fields)",
            names.join(" ")
        ));
    }
    keys.sort_unstable_by_key(|(key, _)| *key);
    Ok(key_element(keys.iter().map(|(key, value)| (key, &**value))))
}

/// The keys of two sorted maps in order, each with its value in either.
pub(super) fn joined<K: Ord, V>(
    left: impl IntoIterator<Item = (K, V)>,
    right: impl IntoIterator<Item = (K, V)>,
) -> impl Iterator<Item = (K, Option<V>, Option<V>)> {
    let (mut left, mut right) = (left.into_iter().peekable(), right.into_iter().peekable());
    std::iter::from_fn(move || {
        let order = left
            .peek()
            .zip(right.peek())
            .map_or(Ordering::Equal, |(a, b)| a.0.cmp(&b.0));
        let (left_key, left) = left.next_if(|_| order.is_le()).unzip();
        let (right_key, right) = right.next_if(|_| order.is_ge()).unzip();
        Some((left_key.or(right_key)?, left, right))
    })
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// An element as paths print it: `.name`, `[name="a"]`.
fn printed(element: &str) -> String {
    let mut printed = String::new();
    push_element(&mut printed, element);
    excerpt::of(printed)
}

/// The fields a configuration sets.
///
/// # Errors
/// A field the definition does not have, an item without its key, or two with the same key; the path before each text.
pub(super) fn fields_of(value: &Value, of: Type<'_>) -> Result<Set, String> {
    let mut errors = Vec::new();
    let set = collect_fields(value, of, &mut errors);
    match errors.as_slice() {
        [] => Ok(set),
        [error] => Err(error.clone()),
        _ => Err(format!("errors:\n  {}", errors.join("\n  "))),
    }
}

/// The fields of a stored object, whose lists may have duplicate keys.
pub(super) fn stored_fields(value: &Value, of: Type<'_>) -> Set {
    collect_fields(value, of, &mut Vec::new())
}

fn collect_fields(value: &Value, of: Type<'_>, errors: &mut Vec<String>) -> Set {
    let mut set = Set::default();
    match value {
        Value::Object(map) if of.is_map(value) => {
            for (name, value) in map {
                let Some((child_type, declared)) = of.child(name) else {
                    errors.push(format!(".{name}: field not declared in schema"));
                    continue;
                };
                if let Some(shape) = of.child_shape(name) {
                    check(
                        &|| excerpt::of(format_args!(".{name}")),
                        value,
                        shape,
                        child_type,
                        errors,
                    );
                }
                let element = field_element(name);
                let mut child = collect_below(&element, value, child_type, errors);
                child.member |= !declared || value.is_null() || value.as_object().is_some_and(Map::is_empty);
                set.put(element, child);
            }
        }
        _ if of.is_list() => {
            let mut children = BTreeMap::new();
            let mut is_refused = false;
            for (index, item) in items(value).iter().enumerate() {
                let element = item_element(item, of);
                let why = element
                    .as_ref()
                    .err()
                    .map(String::as_str)
                    .or_else(|| unfit_for_set(item, of));
                // Only the first such item of a list is reported.
                if let Some(why) = why.filter(|_| !is_refused) {
                    errors.push(format!(": element {index}: {why}"));
                    is_refused = true;
                }
                let Ok(element) = element else { continue };
                if children.contains_key(&element) {
                    errors.push(format!(": duplicate entries for key {}", printed(&element)));
                }
                if let Type::Set(shape) | Type::Keyed(shape, _) = of {
                    check(&|| printed(&element), item, shape, of.item(), errors);
                }
                let mut child = collect_below(&element, item, of.item(), errors);
                child.member = true;
                children.insert(element, child);
            }
            children
                .into_iter()
                .for_each(|(element, child)| set.put(element, child));
        }
        _ => set.member = !of.is_map(value),
    }
    set
}

/// Why an item of a set cannot be applied. Other writes may store it.
fn unfit_for_set(item: &Value, list: Type<'_>) -> Option<&'static str> {
    match (list, item) {
        (Type::Set(_), Value::Object(_)) => {
            Some("associative list without keys has an element that's a map type")
        }
        (Type::Set(_), Value::Array(_)) => Some("not supported: associative list with lists as elements"),
        _ => None,
    }
}

/// [`collect_fields`] of a child, with its element in front of each new error.
fn collect_below(element: &str, value: &Value, of: Type<'_>, errors: &mut Vec<String>) -> Set {
    let known = errors.len();
    let set = collect_fields(value, of, errors);
    errors.truncate(ERRORS_MAX);
    let mut prefix = None;
    for error in errors.iter_mut().skip(known) {
        error.insert_str(0, prefix.get_or_insert_with(|| printed(element)));
    }
    set
}

fn is_built_in(def: &TypeDef) -> bool {
    !def.wire.is_empty()
}

/// Checks a value's type. If it is owned as a whole, this also checks its inside, which [`collect_fields`] does not visit.
fn check(path: &dyn Fn() -> String, value: &Value, shape: &Shape, of: Type<'_>, errors: &mut Vec<String>) {
    if errors.len() >= ERRORS_MAX {
        return;
    }
    if let Some(why) = type_error(value, shape) {
        errors.push(format!("{}: {why}", path()));
    } else if matches!(of, Type::Leaf) {
        match shape {
            Shape::List(inner) => {
                for (index, item) in items(value).iter().enumerate() {
                    check(&|| format!("{}[{index}]", path()), item, inner, of, errors);
                }
            }
            Shape::Object(_) | Shape::Map(_) => {
                let mut inside = Vec::new();
                collect_fields(value, Type::of_shape(shape), &mut inside);
                errors.extend(inside.iter().map(|error| format!("{}{error}", path())));
            }
            _ => {}
        }
    }
    errors.truncate(ERRORS_MAX);
}

fn type_error(value: &Value, shape: &Shape) -> Option<String> {
    let expected = |what: &str| format!("expected {what}, got &{{{}}}", go::plain(value));
    match shape {
        _ if value.is_null() => None,
        Shape::Object(_) | Shape::Map(_) if !value.is_object() => Some(expected("map")),
        Shape::List(_) if !value.is_array() => Some(expected("list")),
        Shape::Bool if !value.is_boolean() => Some(expected("boolean")),
        Shape::String if !value.is_string() => Some(format!(
            "expected string, got &value.valueUnstructured{{Value:{value}}}"
        )),
        Shape::Int32 | Shape::Int64 | Shape::Double if !value.is_number() => Some(format!(
            "expected numeric (int or float), got {}",
            crate::decode::go_kind(value)
        )),
        _ => None,
    }
}

/// The paths of maps and lists that could only be replaced as a whole.
pub(super) fn atomics(value: &Value, of: Type<'_>, path: &str, found: &mut Vec<String>) {
    if matches!(of, Type::Leaf) && (value.is_object() || value.is_array()) {
        found.extend((found.len() < ERRORS_MAX).then(|| path.to_owned()));
    } else if let Some(map) = value.as_object() {
        for (name, value) in map {
            if let Some((child, _)) = of.child(name) {
                atomics(value, child, &excerpt::of(format_args!("{path}.{name}")), found);
            }
        }
    } else if of.is_list() {
        for (index, item) in items(value).iter().enumerate() {
            atomics(item, of.item(), &format!("{path}[{index}]"), found);
        }
    }
}

/// `config` merged into `live`; what `config` says wins.
pub(super) fn merge(live: &Value, config: &Value, of: Type<'_>) -> Value {
    // A map or list that is null has no items to say anything about.
    if config.is_null() && (of.is_map(live) || of.is_list()) {
        return live.clone();
    }
    if of.is_map(config) {
        let (Some(live), Some(config)) = (live.as_object(), config.as_object()) else {
            return config.clone();
        };
        // Each value is copied once, however deep it stands.
        let entries = joined(live, config).map(|(name, present, given)| {
            let value = match (present, given) {
                (Some(present), Some(given)) if present == given => given.clone(),
                (Some(present), Some(given)) => merge(
                    present,
                    given,
                    of.child(name).map_or(Type::Untyped, |(child, _)| child),
                ),
                _ => present.or(given).cloned().unwrap_or_default(),
            };
            (name.clone(), value)
        });
        Value::Object(entries.collect())
    } else if of.is_list() && live.is_array() && config.is_array() {
        Value::Array(merge_lists(items(live), items(config), of))
    } else {
        config.clone()
    }
}

/// Items in the configuration's order, with the live object's own where they stood between the shared ones.
fn merge_lists(live: &[Value], config: &[Value], of: Type<'_>) -> Vec<Value> {
    let element = |item: &Value| item_element(item, of).unwrap_or_default();
    let live: Vec<(Element, &Value)> = live.iter().map(|item| (element(item), item)).collect();
    let config: Vec<(Element, &Value)> = config.iter().map(|item| (element(item), item)).collect();
    let in_config: HashSet<&str> = config.iter().map(|(element, _)| element.as_str()).collect();
    let mut by_element: BTreeMap<&str, &Value> = BTreeMap::new();
    for (element, item) in &live {
        // The configuration's item replaces duplicates instead of merging with one of them.
        by_element
            .entry(element)
            .and_modify(|first| *first = &Value::Null)
            .or_insert(item);
    }
    let mut shared = config
        .iter()
        .map(|(element, _)| element.as_str())
        .filter(|one| by_element.contains_key(one));
    let mut next_shared = shared.next();
    let mut merged = Vec::with_capacity(live.len() + config.len());
    let (mut at_live, mut at_config) = (0, 0);
    while at_live < live.len() || at_config < config.len() {
        if let Some((element, item)) = live.get(at_live) {
            if !in_config.contains(element.as_str()) {
                merged.push((*item).clone());
                at_live += 1;
                continue;
            }
            if at_config == config.len() || next_shared != Some(element.as_str()) {
                at_live += 1;
                // As upstream, a duplicate behind the last shared item gives its place to the next applied one.
                if next_shared.is_some() {
                    continue;
                }
            }
        }
        let Some((element, item)) = config.get(at_config) else {
            continue;
        };
        merged.push(match by_element.get(element.as_str()) {
            Some(present) => merge(present, item, of.item()),
            None => (*item).clone(),
        });
        at_config += 1;
        if next_shared == Some(element.as_str()) {
            next_shared = shared.next();
            at_live += usize::from(live.get(at_live).is_some_and(|(stored, _)| stored == element));
        }
    }
    merged
}

/// What is left of a value when the members of `gone` are taken away; emptied maps and lists become null.
pub(super) fn without(value: &Value, gone: &Set, of: Type<'_>) -> Value {
    if gone.children().is_empty() {
        return value.clone();
    }
    if of.is_map(value) {
        let Some(map) = value.as_object() else {
            return value.clone();
        };
        let mut kept = Map::new();
        for (name, value) in map {
            let child = match gone.child(&field_element(name)) {
                Some(child) if child.member => continue,
                Some(child) => {
                    let child_type = of.child(name).map_or(Type::Untyped, |(child, _)| child);
                    without(value, child, child_type)
                }
                None => value.clone(),
            };
            kept.insert(name.clone(), child);
        }
        if kept.is_empty() && !map.is_empty() {
            Value::Null
        } else {
            Value::Object(kept)
        }
    } else if of.is_list() {
        let mut kept = Vec::new();
        for item in items(value) {
            match item_element(item, of)
                .ok()
                .and_then(|element| gone.child(&element))
            {
                Some(child) if child.member => {}
                Some(child) => kept.push(without(item, child, of.item())),
                None => kept.push(item.clone()),
            }
        }
        if kept.is_empty() {
            Value::Null
        } else {
            Value::Array(kept)
        }
    } else {
        value.clone()
    }
}

/// The set with every declared field above a member made a member too.
pub(super) fn with_named_fields(set: &Set, of: Type<'_>) -> Set {
    let mut named = Set::with_capacity(set.member, set.children().len());
    for (element, child) in set.children() {
        let (child_type, declared) = match element.strip_prefix("f:") {
            Some(name) => of.child(name).unwrap_or((Type::Untyped, false)),
            None => (of.item(), false),
        };
        let mut child = with_named_fields(child, child_type);
        child.member |= declared;
        named.put(element.clone(), child);
    }
    named
}
