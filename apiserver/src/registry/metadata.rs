//! The metadata that the server owns, and when finalizers allow an object to be removed.

use jiff::Timestamp;
use keelson_machinery::{Value, meta, time};

/// Sets the server-owned metadata of a new object.
pub fn fill_metadata(object: &mut Value, now: Timestamp, uid: &str) {
    let metadata = meta::of_mut(object);
    metadata.remove("deletionTimestamp");
    metadata.remove("deletionGracePeriodSeconds");
    metadata.remove("selfLink");
    metadata.insert("creationTimestamp".to_owned(), time::format_rfc3339(now).into());
    metadata.insert("uid".to_owned(), uid.into());
}

/// Restores the metadata that an update cannot change.
pub fn keep_metadata(object: &mut Value, old: &Value) {
    let kept = [
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "generation",
        "resourceVersion",
    ];
    let metadata = meta::of_mut(object);
    // Old releases stored it.
    metadata.remove("selfLink");
    for field in kept {
        match old["metadata"].get(field) {
            Some(value) => {
                metadata.insert(field.to_owned(), value.clone());
            }
            None => {
                metadata.remove(field);
            }
        }
    }
}

/// Whether an update was the last one: deletion was asked for, and nothing holds the object any more.
pub fn is_finished(object: &Value) -> bool {
    meta::deletion_timestamp(object).is_some()
        && meta::deletion_grace_period_seconds(object).unwrap_or(0) == 0
        && !is_held(object)
}

/// Whether finalizers hold the object: its own, and of a namespace those of its spec.
pub fn is_held(object: &Value) -> bool {
    has_contents(object) || meta::finalizers(object).next().is_some()
}

/// Whether the object is a namespace with finalizers in its spec.
pub(crate) fn has_contents(object: &Value) -> bool {
    let contents = &object["spec"]["finalizers"];
    is_namespace(object) && contents.as_array().is_some_and(|list| !list.is_empty())
}

/// Custom resources may have the same kind, and any spec.
pub fn is_namespace(object: &Value) -> bool {
    object["apiVersion"] == "v1" && object["kind"] == "Namespace"
}
