//! The three patches that need no field ownership: JSON patch (RFC 6902), merge patch (RFC 7386), strategic merge.
//!
//! Results are not yet fitted to their definition; the caller decodes them again (`decode::value`), as upstream does.

mod operations;
mod order;
mod restore;
mod strategic;

use keelson_machinery::{FieldErrors, GroupKind, Path, Status, go};
use serde_json::{Map, Value};

use crate::decode;
use crate::types::TypeDef;
use operations::{Failure, MOVED_VALUES_MAX};

const GO_MAP: &str = "map[string]interface {}";

/// Most operations of one JSON patch.
pub const JSON_PATCH_OPERATIONS_MAX: usize = 10_000;

/// Applies the operations of a JSON patch.
///
/// # Errors
/// 400 where `patch` is no list of operations, 413 for too many or too much work, 422 where one cannot be applied.
pub fn json_patch(original: &Value, patch: &Value) -> Result<Value, Status> {
    try_json_patch(original, patch)?.map_err(|_| unprocessable())
}

/// As [`json_patch`], but returns the operation that cannot be applied.
///
/// # Errors
/// 400 where `patch` is no list of operations, 413 for too many or too much work.
pub fn try_json_patch<'a>(original: &Value, patch: &'a Value) -> Result<Result<Value, &'a Value>, Status> {
    let operations = patch
        .as_array()
        .ok_or_else(|| undecodable(patch, "[]handlers.jsonPatchOp"))?;
    if let Some(other) = operations.iter().find(|operation| !operation.is_object()) {
        return Err(undecodable(other, "handlers.jsonPatchOp"));
    }
    if operations.len() > JSON_PATCH_OPERATIONS_MAX {
        let message = format!(
            "The allowed maximum operations in a JSON patch is {JSON_PATCH_OPERATIONS_MAX}, got {}",
            operations.len()
        );
        return Err(Status::new(413, "RequestEntityTooLarge", message, Value::Null));
    }
    match operations::apply(original.clone(), operations, MOVED_VALUES_MAX) {
        Ok(patched) => Ok(Ok(patched)),
        Err(Failure::Operation(operation)) => Ok(Err(operation)),
        Err(Failure::TooManyMoved) => {
            let message = format!(
                "The JSON patch moves more than {MOVED_VALUES_MAX} values, counting shifted list items"
            );
            Err(Status::new(413, "RequestEntityTooLarge", message, Value::Null))
        }
    }
}

/// Tells the author of a webhook or policy which operation has failed.
pub fn does_not_apply(operation: &Value) -> String {
    let name = operation["op"].as_str().unwrap_or_default();
    format!(
        "{name} operation does not apply at the path {}",
        operation["path"]
    )
}

fn undecodable(patch: &Value, go_type: &str) -> Status {
    Status::bad_request(format!(
        "error decoding patch: {}",
        cannot_unmarshal(patch, go_type)
    ))
}

fn cannot_unmarshal(patch: &Value, go_type: &str) -> String {
    format!(
        "json: cannot unmarshal {} into Go value of type {go_type}",
        decode::go_kind(patch)
    )
}

/// Applies a merge patch: maps merge, null deletes, all else replaces.
///
/// # Errors
/// 400 where the patch is no object.
pub fn merge_patch(original: &Value, patch: &Value) -> Result<Value, Status> {
    if !patch.is_object() {
        return Err(undecodable(patch, GO_MAP));
    }
    let mut merged = original.clone();
    merge(&mut merged, patch);
    Ok(merged)
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        // Unlike RFC 7386, upstream also drops the null fields of objects in lists.
        *target = match patch {
            Value::Array(items) => items
                .iter()
                .map(|item| {
                    let mut copy = Value::Null;
                    merge(&mut copy, item);
                    copy
                })
                .collect(),
            scalar => scalar.clone(),
        };
        return;
    };
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let target = target.as_object_mut().expect("made an object above");
    for (key, value) in patch {
        if value.is_null() {
            target.remove(key);
        } else {
            merge(target.entry(key).or_insert(Value::Null), value);
        }
    }
}

/// Applies a strategic merge patch with the definition's merge keys and strategies, and the patch's own directives
/// (`$patch`, `$retainKeys`, `$setElementOrder/x`, `$deleteFromPrimitiveList/x`).
///
/// # Errors
/// 400 for a malformed directive or a patch that is no object, 500 (as upstream) for an item without its merge key.
pub fn strategic_merge(original: &Value, patch: &Value, def: &TypeDef) -> Result<Value, Status> {
    let mut changes = patch
        .as_object()
        .cloned()
        .ok_or_else(|| Status::bad_request(cannot_unmarshal(patch, GO_MAP)))?;
    changes.values_mut().for_each(decode::whole_floats_to_integers);
    let fits = restore::check(&changes, def);
    let original = original.as_object().cloned().unwrap_or_default();
    let merged = strategic::merge_map(original, changes, strategic::Schema::Def(def))?;
    if let Err(mismatch) = fits {
        let mut errors = FieldErrors::default();
        errors.invalid(&Path::new("patch"), go::plain(patch), mismatch.to_string());
        return Err(Status::invalid(&GroupKind::new("", ""), "", &errors));
    }
    Ok(Value::Object(merged))
}

/// The operation cannot be applied to this object.
fn unprocessable() -> Status {
    let message = "the server rejected our request due to an error in our request";
    Status::new(422, "Invalid", message, Value::Object(Map::new()))
}

#[cfg(test)]
mod tests;
