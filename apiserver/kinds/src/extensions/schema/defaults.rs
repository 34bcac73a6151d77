//! Checks that each `default` in a schema is a valid value with no unknown fields, and prunes the metadata in it.

use keelson_machinery::{Cursor, FieldErrors, Value};
use keelson_schema::{decode, types};
use serde_json::json;

use super::{EMBEDDED, PRESERVE, RESOURCE_FIELDS, is_set, subschema};
use crate::{check, custom, set};

pub(super) fn validate(e: &mut FieldErrors, root: &Cursor) {
    node(e, root, true, &[]);
}

/// Defaults inside a resource's metadata are pruned as `ObjectMeta`, not by the schema. As upstream, defaults under
/// `additionalProperties` are not checked. `in_metadata` is the path from the resource, with `None` for a list item.
fn node(e: &mut FieldErrors, c: &Cursor, is_root: bool, in_metadata: &[Option<&str>]) {
    let schema = c.value();
    let is_resource = is_root || is_set(schema, EMBEDDED);
    if is_set(schema, "default") {
        let default = c.child("default");
        if in_metadata.is_empty() && has_unknown_fields(default.value(), schema, is_resource, false) {
            check::invalid(e, &default, "must not have unknown fields");
        }
        let is_readable = readable_metadata(e, &default, schema, is_resource);
        match metadata_errors(default.value(), in_metadata) {
            _ if !is_readable => {}
            found if found.is_empty() => e.extend(custom::validate_default(schema, &default, is_resource)),
            found => check::invalid(e, &default, format!("must result in valid metadata: {found}")),
        }
    }
    let properties = c
        .child("properties")
        .entries()
        .map(|(name, field)| (Some(name), field));
    for (step, child) in subschema(c, "items")
        .map(|items| (None, items))
        .into_iter()
        .chain(properties)
    {
        let mut path = in_metadata.to_vec();
        if !path.is_empty() || is_resource && step.is_some_and(|name| RESOURCE_FIELDS.contains(&name)) {
            path.push(step);
        }
        node(e, &child, false, &path);
    }
}

/// Validates a resource that has `default` at `path`.
fn metadata_errors(default: &Value, path: &[Option<&str>]) -> FieldErrors {
    let mut e = FieldErrors::default();
    let [Some(field), below @ ..] = path else { return e };
    let mut resource = json!({"apiVersion": "v1", "kind": "Default", "metadata": {}});
    resource[*field] = below.iter().rfold(default.clone(), |value, step| match step {
        Some(name) => json!({*name: value}),
        None => json!([value]),
    });
    if readable_metadata(&mut e, &Cursor::root(&resource), &Value::Null, true) {
        custom::validate_embedded(&mut e, &Cursor::root(&resource));
    }
    e
}

/// Checks that each resource within a value has the types of `TypeMeta` and `ObjectMeta`. As upstream, it stops at the
/// first error, and returns whether there was none.
fn readable_metadata(e: &mut FieldErrors, c: &Cursor, schema: &Value, is_resource: bool) -> bool {
    if !is_resource && !schema.is_object() {
        return true;
    }
    let is_resource = is_resource || is_set(schema, EMBEDDED);
    c.items()
        .all(|item| readable_metadata(e, &item, &schema["items"], false))
        && c.entries().all(|(name, field)| {
            let problem = match name {
                "metadata" if is_resource => {
                    decode::normalize(&mut field.value().clone(), &types::object_meta()).err()
                }
                "apiVersion" | "kind" if is_resource => {
                    (!field.value().is_string()).then(|| "must be a string".to_owned())
                }
                _ => {
                    return match schema["properties"].get(name) {
                        Some(declared) => readable_metadata(e, &c.child(name), declared, false),
                        None => readable_metadata(e, &field, &schema["additionalProperties"], false),
                    };
                }
            };
            let Some(why) = problem else { return true };
            check::invalid(e, &c.child(name), why);
            false
        })
}

/// Drops unknown fields from the metadata of the resources in a schema's defaults.
pub(in crate::extensions) fn prune_metadata(schema: &mut Value, is_root: bool) {
    if let Some(mut default) = set::some(schema, "default").map(Value::take) {
        prune_resources(&mut default, schema, is_root);
        set::put(schema, "default", default);
    }
    if let Some(items) = set::some(schema, "items") {
        prune_metadata(items, false);
    }
    if let Some(Value::Object(properties)) = set::some(schema, "properties") {
        for property in properties.values_mut() {
            prune_metadata(property, false);
        }
    }
}

fn prune_resources(value: &mut Value, schema: &Value, is_root: bool) {
    match value {
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| prune_resources(item, &schema["items"], false)),
        Value::Object(fields) if schema.is_object() => {
            for (name, field) in fields {
                if name == "metadata" && (is_root || is_set(schema, EMBEDDED)) {
                    // Validation has refused wrong types, unless they were stored.
                    _ = decode::normalize(field, &types::object_meta());
                } else {
                    let declared = schema["properties"].get(name);
                    prune_resources(field, declared.unwrap_or(&schema["additionalProperties"]), false);
                }
            }
        }
        _ => {}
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
