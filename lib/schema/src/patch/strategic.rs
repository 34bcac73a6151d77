//! Strategic merge patch, driven by the definition's merge keys and strategies.

use std::collections::HashSet;

use keelson_machinery::{Status, go};
use serde_json::{Map, Value};

use super::order::{Positions, arrange, identity, swap_remove_duplicates};
use super::unprocessable;
use crate::types::{Shape, TypeDef};

const DIRECTIVE: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const SET_ELEMENT_ORDER: &str = "$setElementOrder/";
const DELETE_FROM_PRIMITIVE_LIST: &str = "$deleteFromPrimitiveList/";

/// What is known about the fields of a map.
#[derive(Clone, Copy)]
pub(super) enum Schema<'a> {
    Def(&'a TypeDef),
    /// A map of values of one shape.
    Values(&'a Shape),
    Unknown,
}

/// How one field merges.
struct Meta<'a> {
    merge: bool,
    replace: bool,
    key: &'a str,
    inner: Schema<'a>,
}

impl<'a> Schema<'a> {
    fn of(shape: &'a Shape) -> Self {
        match shape {
            Shape::Object(def)
            | Shape::SchemaOrArray(def)
            | Shape::SchemaOrBool(def)
            | Shape::SchemaOrStrings(def) => Self::Def(def),
            Shape::List(item) => Self::of(item),
            Shape::Map(item) => Self::Values(item),
            _ => Self::Unknown,
        }
    }

    fn meta(self, name: &str) -> Meta<'a> {
        let plain = |inner| Meta {
            merge: false,
            replace: false,
            key: "",
            inner,
        };
        match self {
            Self::Def(def) => match def.field(name) {
                Some(field) => Meta {
                    merge: field.patch_merge,
                    replace: field.patch_replace,
                    key: field.merge_key.as_deref().unwrap_or(""),
                    inner: Self::of(&field.shape),
                },
                None => plain(Self::Unknown),
            },
            Self::Values(shape) => plain(Self::of(shape)),
            Self::Unknown => plain(Self::Unknown),
        }
    }
}

pub(super) fn merge_map(
    mut original: Map<String, Value>,
    mut patch: Map<String, Value>,
    schema: Schema<'_>,
) -> Result<Map<String, Value>, Status> {
    if let Some(directive) = patch.remove(DIRECTIVE) {
        return match directive.as_str() {
            Some("replace") => Ok(patch),
            Some("delete") => Ok(Map::new()),
            _ => {
                patch.insert(DIRECTIVE.to_owned(), directive);
                Err(bad_patch_type(&patch.into()))
            }
        };
    }
    retain_keys(&mut original, &mut patch)?;
    merge_ordered_lists(&mut original, &mut patch, schema)?;
    for (key, patch) in patch {
        let (key, deletes) = match key.strip_prefix(DELETE_FROM_PRIMITIVE_LIST) {
            Some(list) => (list.to_owned(), true),
            None => (key, false),
        };
        if patch.is_null() {
            original.remove(&key);
            continue;
        }
        let meta = schema.meta(&key);
        let merged = match (original.remove(&key), patch) {
            (Some(Value::Array(mut present)), Value::Array(patch)) if deletes => {
                let deleted: HashSet<&Value> = patch.iter().collect();
                present.retain(|item| !deleted.contains(item));
                Some(present.into())
            }
            (present, _) if deletes => present,
            (Some(Value::Object(present)), Value::Object(patch)) if !meta.replace => {
                Some(merge_map(present, patch, meta.inner)?.into())
            }
            (Some(Value::Object(_)), patch @ Value::Object(_)) => Some(patch),
            (Some(Value::Array(present)), Value::Array(patch)) if meta.merge => {
                Some(merge_list(present, patch, &meta)?.into())
            }
            // A list that replaces another keeps its null fields.
            (Some(Value::Array(_)), patch @ Value::Array(_)) => Some(patch),
            (_, patch) => new_value(patch),
        };
        original.extend(merged.map(|value| (key, value)));
    }
    Ok(original)
}

/// Drops what the patch's `$retainKeys` does not name.
fn retain_keys(original: &mut Map<String, Value>, patch: &mut Map<String, Value>) -> Result<(), Status> {
    let Some(retained) = patch.remove(RETAIN_KEYS) else {
        return Ok(());
    };
    let malformed = || Status::bad_request("invalid patch format of retainKeys");
    let retained: HashSet<&str> = retained
        .as_array()
        .ok_or_else(malformed)?
        .iter()
        .filter_map(Value::as_str)
        .collect();
    if patch
        .iter()
        .any(|(key, value)| !value.is_null() && !key.starts_with('$') && !retained.contains(key.as_str()))
    {
        return Err(malformed());
    }
    original.retain(|key, _| retained.contains(key.as_str()));
    Ok(())
}

/// Merges the lists that come with a `$setElementOrder` and puts them in that order.
fn merge_ordered_lists(
    original: &mut Map<String, Value>,
    patch: &mut Map<String, Value>,
    schema: Schema<'_>,
) -> Result<(), Status> {
    let ordered: Vec<String> = patch
        .keys()
        .filter_map(|key| key.strip_prefix(SET_ELEMENT_ORDER))
        .map(str::to_owned)
        .collect();
    for name in ordered {
        let not_a_list = |value: Value| {
            failed(format!(
                "expected a []interface {{}}, but received a {}",
                crate::decode::go_kind(&value)
            ))
        };
        let order = match patch
            .remove(&format!("{SET_ELEMENT_ORDER}{name}"))
            .unwrap_or_default()
        {
            Value::Array(order) => order,
            other => return Err(not_a_list(other)),
        };
        let list = |map: &mut Map<String, Value>| match map.remove(&name) {
            Some(Value::Array(items)) => Ok(Some(items)),
            Some(Value::Null) | None => Ok(None),
            Some(other) => Err(not_a_list(other)),
        };
        let nulled = patch.get(&name).is_some_and(Value::is_null);
        if nulled {
            continue;
        }
        let (server, patched) = (list(original)?, list(patch)?);
        let meta = schema.meta(&name);
        if let Some(patched) = &patched {
            validate_order(patched, &order, meta.key)?;
        }
        let server_order = server_order(
            server.as_deref().unwrap_or_default(),
            patched.as_deref().unwrap_or_default(),
            &meta,
        );
        let merged = match (server, patched) {
            (None, None) => continue,
            (Some(server), None) => server,
            (Some(server), Some(patched)) if meta.merge => merge_list(server, patched, &meta)?,
            (Some(_), Some(patched)) => patched,
            (None, Some(patched)) => patched.into_iter().filter_map(new_value).collect(),
        };
        let merged = arrange(merged, &Positions::new(&order, meta.key), &server_order);
        original.insert(name, Value::Array(merged));
    }
    Ok(())
}

/// The order that places the items which `$setElementOrder` does not name.
///
/// Upstream merges in the server's list before it reads that order. So for each deleted item, one new item counts as standing
/// at the list's end. A renamed container thus stays behind one that a webhook has added.
fn server_order<'a>(server: &[Value], patch: &[Value], meta: &Meta<'a>) -> Positions<'a> {
    let key = meta.key;
    let deletions = patch
        .iter()
        .filter(|item| meta.merge && item[DIRECTIVE] == "delete");
    let deleted: HashSet<&Value> = deletions.map(|item| identity(item, key)).collect();
    let kept = server
        .iter()
        .filter(|item| !deleted.contains(identity(item, key)));
    let mut present: HashSet<&Value> = kept.clone().map(|item| identity(item, key)).collect();
    let added = patch
        .iter()
        .filter(|item| item.get(DIRECTIVE).is_none() && present.insert(identity(item, key)));
    Positions::new(kept.chain(added).take(server.len()), key)
}

/// The patch's items, directives aside, must occur in `order` in the same sequence.
fn validate_order(patch: &[Value], order: &[Value], key: &str) -> Result<(), Status> {
    let mut remaining = order.iter();
    let mut items = patch.iter().filter(|item| item.get(DIRECTIVE).is_none());
    if order.is_empty()
        || items.all(|item| remaining.any(|entry| identity(entry, key) == identity(item, key)))
    {
        return Ok(());
    }
    let [patch, order] = [patch, order].map(|list| go::plain(&list.into()));
    Err(failed(format!(
        "The order in patch list:\n{patch}\n doesn't match $setElementOrder list:\n{order}\n"
    )))
}

fn merge_list(mut original: Vec<Value>, patch: Vec<Value>, meta: &Meta<'_>) -> Result<Vec<Value>, Status> {
    let mut items = original.iter().chain(&patch);
    let Some(first) = items.next() else {
        return Ok(original);
    };
    if first.is_array() {
        return Err(unprocessable());
    }
    if items.any(|item| std::mem::discriminant(item) != std::mem::discriminant(first)) {
        return Err(failed(format!(
            "list element types are not identical: {}",
            go::plain(&vec![original, patch].into())
        )));
    }
    if first.is_object() {
        return merge_by_key(original, patch, meta);
    }
    // With nothing to add, upstream removes duplicates in the list from which it then takes the order.
    if patch.is_empty() {
        return Ok(swap_remove_duplicates(original));
    }
    let (server_order, patch_order) = (Positions::new(&original, ""), Positions::new(&patch, ""));
    let mut seen = HashSet::new();
    original.extend(patch);
    original.retain(|item| seen.insert(item.clone()));
    Ok(arrange(original, &patch_order, &server_order))
}

fn merge_by_key(mut original: Vec<Value>, patch: Vec<Value>, meta: &Meta<'_>) -> Result<Vec<Value>, Status> {
    if meta.key.is_empty() {
        return Err(failed("cannot merge lists without merge key".to_owned()));
    }
    let (directives, patch): (Vec<_>, Vec<_>) =
        patch.into_iter().partition(|item| item.get(DIRECTIVE).is_some());
    let (mut deleted, mut replaces) = (HashSet::new(), false);
    for item in &directives {
        match item[DIRECTIVE].as_str() {
            Some("delete") => {
                deleted.insert(merge_key(item, meta.key)?);
            }
            Some("replace") => replaces = true,
            Some("merge") => {
                return Err(failed(
                    "merging lists cannot yet be specified in the patch".to_owned(),
                ));
            }
            _ => return Err(bad_patch_type(item)),
        }
    }
    if replaces {
        return Ok(patch);
    }
    original.retain(|item| !deleted.contains(&item[meta.key]));
    let (server_order, patch_order) = (
        Positions::new(&original, meta.key),
        Positions::new(&patch, meta.key),
    );
    let mut positions = server_order.clone();
    for item in patch {
        merge_key(&item, meta.key)?;
        match (positions.of(&item).map(|at| &mut original[at]), item) {
            (Some(Value::Object(present)), Value::Object(item)) => {
                *present = merge_map(std::mem::take(present), item, meta.inner)?
            }
            (_, item) => {
                positions.insert(&item, original.len());
                original.extend(new_value(item));
            }
        }
    }
    Ok(arrange(original, &patch_order, &server_order))
}

/// A value with nothing to merge into. Null fields are dropped, and so are maps that carry a `$patch` directive.
fn new_value(value: Value) -> Option<Value> {
    match value {
        Value::Object(map) if map.contains_key(DIRECTIVE) => None,
        Value::Object(map) => Some(
            map.into_iter()
                .filter(|(_, value)| !value.is_null())
                .filter_map(|(key, value)| Some((key, new_value(value)?)))
                .collect(),
        ),
        Value::Array(items) => Some(items.into_iter().filter_map(new_value).collect()),
        other => Some(other),
    }
}

fn bad_patch_type(patch: &Value) -> Status {
    failed(format!(
        "unknown patch type: {} in map: {}",
        go::plain(&patch[DIRECTIVE]),
        go::plain(patch)
    ))
}

fn merge_key<'a>(item: &'a Value, key: &str) -> Result<&'a Value, Status> {
    item.get(key).ok_or_else(|| {
        failed(format!(
            "map: {} does not contain declared merge key: {key}",
            go::plain(item)
        ))
    })
}

/// Upstream lets these errors through without a reason of their own.
fn failed(message: String) -> Status {
    Status::new(500, "", message, Value::Null)
}
