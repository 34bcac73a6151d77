//! Checks that each `default` in a schema is a valid value with no unknown fields.

use keelson_machinery::{Cursor, FieldErrors, Value};

use super::{EMBEDDED, PRESERVE, RESOURCE_FIELDS, is_set, subschema};
use crate::{check, custom};

pub(super) fn validate(e: &mut FieldErrors, root: &Cursor) {
    node(e, root, true, false);
}

/// Defaults inside a resource's metadata are pruned as `ObjectMeta`, not by the schema. As upstream, defaults under
/// `additionalProperties` are not checked.
fn node(e: &mut FieldErrors, c: &Cursor, is_root: bool, in_metadata: bool) {
    let schema = c.value();
    let is_resource = is_root || is_set(schema, EMBEDDED);
    if is_set(schema, "default") {
        let default = c.child("default");
        if !in_metadata && has_unknown_fields(default.value(), schema, is_resource, false) {
            check::invalid(e, &default, "must not have unknown fields");
        }
        e.extend(custom::validate_default(schema, &default, is_resource));
    }
    if let Some(items) = subschema(c, "items") {
        node(e, &items, false, in_metadata);
    }
    for (name, field) in c.child("properties").entries() {
        node(
            e,
            &field,
            false,
            in_metadata || is_resource && RESOURCE_FIELDS.contains(&name),
        );
    }
}

/// `preserved`: an enclosing list preserves unknown fields.
fn has_unknown_fields(value: &Value, schema: &Value, is_resource: bool, preserved: bool) -> bool {
    let preserved = preserved || is_set(schema, PRESERVE);
    let is_resource = is_resource || is_set(schema, EMBEDDED);
    match value {
        Value::Array(items) => items
            .iter()
            .any(|item| has_unknown_fields(item, &schema["items"], false, preserved)),
        Value::Object(fields) => fields.iter().any(|(name, value)| {
            match schema["properties"]
                .get(name)
                .or(schema.get("additionalProperties"))
            {
                _ if is_resource && RESOURCE_FIELDS.contains(&name.as_str()) => false,
                Some(field) => has_unknown_fields(value, field, false, false),
                None => !preserved,
            }
        }),
        _ => false,
    }
}
