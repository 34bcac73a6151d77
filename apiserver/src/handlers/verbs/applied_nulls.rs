//! Refuses `null` in an applied custom resource where its schema has no place for one. Other writes drop it.

use keelson_machinery::field::ErrorType;
use keelson_machinery::{FieldErrors, Path, Status, Value};
use keelson_schema::structural::Structural;

use super::Target;

const ERRORS_MAX: usize = 100;

/// `merged` is the result of the apply.
pub(super) fn check(target: &Target, config: &Value, merged: &Value) -> Result<(), Status> {
    let Some(schema) = &target.served.def.custom else {
        return Ok(());
    };
    let is_written = |name: &str| match target.subresource.as_str() {
        "status" => name == "status",
        _ => name != "metadata" && !(name == "status" && schema.status_apart),
    };
    let mut errors = FieldErrors::default();
    for (name, value) in config
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, _)| is_written(name))
    {
        if let Some(schema) = schema.child(name) {
            find(schema, &Path::new(name), value, &merged[name], &mut errors);
        }
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid(
            &target.served.gvk.group_kind(),
            &target.name,
            &errors,
        )),
    }
}

fn find(schema: &Structural, path: &Path, value: &Value, merged: &Value, errors: &mut FieldErrors) {
    match (value, schema.kind) {
        // A null map or list leaves the items of other managers as they are.
        (Value::Null, Some(kind))
            if schema.drops(value) && merged.is_null() && errors.0.len() < ERRORS_MAX =>
        {
            let detail = format!(r#"{path} in body must be of type {}: "null""#, kind.as_str());
            errors.push(ErrorType::TypeInvalid, path, Some("null".into()), detail);
        }
        (Value::Object(fields), _) => {
            for (name, value) in fields
                .iter()
                .filter(|(name, _)| !schema.embedded || *name != "metadata")
            {
                if let Some(schema) = schema.child(name) {
                    find(schema, &path.child(name), value, &merged[name], errors);
                }
            }
        }
        (Value::Array(items), _) => {
            for (index, (item, schema)) in items.iter().zip(schema.items.iter().cycle()).enumerate() {
                find(schema, &path.index(index), item, &merged[index], errors);
            }
        }
        _ => {}
    }
}
