//! The annotation of kubectl's client-side apply, which lets its server-side apply take over from it.

use keelson_machinery::meta;
use serde_json::Value;

use super::compare::compare_objects;
use super::entries::Entry;
use super::set::Set;
use super::typed::{self, Type};
use crate::decode;
use crate::types::TypeDef;

/// The manager of `kubectl apply --server-side`.
pub(super) const MANAGER: &str = "kubectl";
pub(super) const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// All annotations of an object, with their keys.
const ANNOTATIONS_BYTES_MAX: usize = 256 << 10;

/// Removes the conflicts over fields that the annotation names and that nobody has changed since.
pub(super) fn excuse(conflicts: &mut Vec<(&Entry, Set)>, live: &Value, def: &TypeDef) {
    let noted = meta::annotation(live, ANNOTATION).and_then(|text| decode::untyped(text.as_bytes()).ok());
    let Some(noted) = noted.filter(|noted| noted["apiVersion"] == live["apiVersion"]) else {
        return;
    };
    let Ok(named) = typed::fields_of(&noted, Type::Struct(def)) else {
        return;
    };
    let changed = compare_objects(&noted, live, def);
    let unchanged = [changed.modified, changed.added, changed.removed]
        .iter()
        .fold(named, Set::difference);
    for (_, fields) in conflicts.iter_mut() {
        fields.subtract(&unchanged);
    }
    conflicts.retain(|(_, fields)| !fields.is_empty());
}

/// Rewrites the annotation if the object has one, or removes it if it no longer fits.
pub(super) fn refresh(object: &mut Value, config: &Value) {
    if meta::annotation(object, ANNOTATION).is_none_or(str::is_empty) {
        return;
    }
    let mut noted = config.clone();
    remove(&mut noted);
    meta::set_annotation(object, ANNOTATION, &format!("{noted}\n"));
    let annotations = meta::field(object, "annotations")
        .as_object()
        .into_iter()
        .flatten();
    let bytes: usize = annotations
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
        .sum();
    if bytes > ANNOTATIONS_BYTES_MAX {
        remove(object);
        if meta::field(object, "annotations")
            .as_object()
            .is_some_and(serde_json::Map::is_empty)
        {
            meta::set(object, "annotations", Value::Null);
        }
    }
}

fn remove(object: &mut Value) {
    if let Some(annotations) = object
        .pointer_mut("/metadata/annotations")
        .and_then(Value::as_object_mut)
    {
        annotations.remove(ANNOTATION);
    }
}
