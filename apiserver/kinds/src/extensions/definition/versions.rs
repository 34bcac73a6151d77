//! Validates the versions of a CRD, in the stored form: settings common to all versions are directly under `spec`.

use std::collections::HashSet;

use keelson_machinery::{Cursor, FieldErrors, Value};

use super::dns_label;
use crate::custom::field_path;
use crate::extensions::schema::{self, Waiver};
use crate::{cells, check};

const SELECTABLE_FIELDS_MAX: usize = 8;
const WARNING_BYTES_MAX: usize = 256;
const COLUMN_TYPES: &[&str] = &["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: &[&str] = &[
    "byte",
    "date",
    "date-time",
    "double",
    "float",
    "int32",
    "int64",
    "password",
];

pub(super) fn validate(e: &mut FieldErrors, spec: &Cursor, waived: &[Waiver]) {
    let versions = spec.child("versions");
    let shared_schema = spec.child("validation").child("openAPIV3Schema");
    for version in versions.items() {
        let own_schema = version.child("schema").child("openAPIV3Schema");
        if own_schema.is_absent() && shared_schema.is_absent() {
            e.required(own_schema.path(), "");
        }
        dns_label(e, &version.child("name"));
        deprecation_warning(e, &version);
        settings(
            e,
            &version,
            &own_schema,
            has_status(&version) || has_status(spec),
            waived,
        );
        let fields = version.child("selectableFields");
        if !own_schema.is_absent() {
            selectable_fields(e, &fields, own_schema.value());
        } else if !fields.is_empty() {
            let detail = "may only be set when `version.schema.openAPIV3Schema` is not included";
            e.invalid(fields.path(), "", detail);
        }
        // Releases up to 0.5.0 stored CRDs whose versions share only one of the two.
        if waived.contains(&Waiver::SelectableBesideSchema) {
            match own_schema.is_absent() {
                true => selectable_fields(e, &fields, shared_schema.value()),
                false => selectable_fields(e, &spec.child("selectableFields"), own_schema.value()),
            }
        }
    }
    let names: HashSet<&str> = versions
        .items()
        .map(|version| version.child("name").str())
        .collect();
    if names.len() < versions.len() {
        check::invalid(e, &versions, "must contain unique version names");
    }
    if versions
        .items()
        .filter(|version| version.value()["storage"] == true)
        .count()
        != 1
    {
        check::invalid(
            e,
            &versions,
            "must have exactly one version marked as storage version",
        );
    }
    if !spec.child("version").is_zero() {
        dns_label(e, &spec.child("version"));
    }
    settings(
        e,
        spec,
        &shared_schema,
        has_status(spec) || versions.items().any(|version| has_status(&version)),
        waived,
    );
    shared_selectable_fields(e, spec, &shared_schema);
}

fn shared_selectable_fields(e: &mut FieldErrors, spec: &Cursor, shared_schema: &Cursor) {
    let fields = spec.child("selectableFields");
    if !fields.is_empty()
        && let Some(why) = schema::why_unreadable(shared_schema)
    {
        e.invalid(&spec.path().child("schema.openAPIV3Schema"), "", why);
    }
    if !spec.child("validation").is_absent() {
        selectable_fields(e, &fields, shared_schema.value());
    } else if !fields.is_empty() {
        e.invalid(
            fields.path(),
            "",
            "may only be set when validations.schema is included",
        );
    }
}

/// Whether each list of too many selectable fields is one that the stored CRD has.
pub(super) fn keeps_long_selections(new: &Value, old: &Value) -> bool {
    fn long(definition: &Value) -> impl Iterator<Item = &[Value]> {
        let versions = cells::list(&definition["spec"]["versions"]).iter();
        let lists = versions.map(|version| cells::list(&version["selectableFields"]));
        lists.filter(|fields| fields.len() > SELECTABLE_FIELDS_MAX)
    }
    let stored: HashSet<_> = long(old).collect();
    long(new).all(|fields| stored.contains(fields))
}

fn has_status(owner: &Cursor) -> bool {
    owner.value()["subresources"]["status"].is_object()
}

/// The settings that either a version or the whole spec holds.
fn settings(e: &mut FieldErrors, owner: &Cursor, schema: &Cursor, has_status: bool, waived: &[Waiver]) {
    if !schema.is_absent() {
        e.extend(schema::validate(schema, has_status, waived));
    }
    scale(e, &owner.child("subresources").child("scale"));
    for column in owner.child("additionalPrinterColumns").items() {
        printer_column(e, &column);
    }
}

fn deprecation_warning(e: &mut FieldErrors, version: &Cursor) {
    let warning = version.child("deprecationWarning");
    let Some(text) = warning.value().as_str() else {
        return;
    };
    if version.value()["deprecated"] != true {
        check::invalid_str(e, &warning, "can only be set for deprecated versions");
        return;
    }
    if text.len() > WARNING_BYTES_MAX {
        check::invalid_str(
            e,
            &warning,
            format!("must be <= {WARNING_BYTES_MAX} characters long"),
        );
    } else if text.is_empty() {
        check::invalid_str(e, &warning, "must not be an empty string");
    }
    if let Some(index) = text.find(|c: char| c.is_control() || c.is_whitespace() && c != ' ') {
        let detail = format!(
            "must only contain printable UTF-8 characters; non-printable character found at index {index}"
        );
        check::invalid_str(e, &warning, detail);
    }
}

/// Returns whether the path is present and well formed.
fn json_path(e: &mut FieldErrors, path: &Cursor) -> bool {
    let valid = path.str().starts_with('.');
    if check::required(e, path) && !valid {
        check::invalid_str(e, path, "must be a simple json path starting with .");
    }
    valid
}

fn scale(e: &mut FieldErrors, scale: &Cursor) {
    if scale.is_absent() {
        return;
    }
    let is_under = |path: &Cursor, parent: &str| path.str().starts_with(&format!("{parent}."));
    for (key, parent) in [("specReplicasPath", ".spec"), ("statusReplicasPath", ".status")] {
        let path = scale.child(key);
        if json_path(e, &path) && !is_under(&path, parent) {
            check::invalid_str(e, &path, format!("should be a json path under {parent}"));
        }
    }
    let path = scale.child("labelSelectorPath");
    if !path.is_zero() && json_path(e, &path) && !is_under(&path, ".spec") && !is_under(&path, ".status") {
        check::invalid_str(e, &path, "should be a json path under either .spec or .status");
    }
}

fn printer_column(e: &mut FieldErrors, column: &Cursor) {
    let one_of = |allowed: &[&str]| format!("must be one of {}", allowed.join(","));
    check::required(e, &column.child("name"));
    if column.child("type").is_zero() {
        e.required(column.child("type").path(), one_of(COLUMN_TYPES));
    }
    for (field, allowed) in [
        (column.child("type"), COLUMN_TYPES),
        (column.child("format"), COLUMN_FORMATS),
    ] {
        if !field.is_zero() && !allowed.contains(&field.str()) {
            check::invalid_str(e, &field, one_of(allowed));
        }
    }
    json_path(e, &column.child("JSONPath"));
}

fn selectable_fields(e: &mut FieldErrors, fields: &Cursor, schema: &Value) {
    let mut seen = HashSet::new();
    for path in fields.items().map(|field| field.child("jsonPath")) {
        if !check::required(e, &path) || schema.is_null() {
            continue;
        }
        let target = match field_path::resolve(path.str(), schema, false) {
            Ok((_, target)) => target,
            Err(error) => {
                check::invalid_str(e, &path, format!("is an invalid path: {error}"));
                continue;
            }
        };
        if path.str().split('.').nth(1) == Some("metadata") {
            check::invalid_str(e, &path, "must not point to fields in metadata");
        }
        if !matches!(target["type"].as_str(), Some("string" | "boolean" | "integer")) {
            let detail = "must point to a field of type string, boolean or integer. Enum string fields and strings \
                          with formats are allowed.";
            check::invalid_str(e, &path, detail);
        }
        if !seen.insert(path.str()) {
            e.duplicate(path.path(), path.str());
        }
    }
    if seen.len() > SELECTABLE_FIELDS_MAX {
        e.too_many(fields.path(), seen.len(), SELECTABLE_FIELDS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    use crate::extensions::CustomResourceDefinition;
    use crate::testing::{create, update};

    /// A CRD whose versions each have these string fields, and can be selected by those.
    fn definition(versions: &[(&str, &str)]) -> Value {
        let versions = versions.iter().enumerate().map(|(index, (declared, selectable))| {
        let properties = declared.chars().map(|name| (name.to_string(), json!({"type": "string"})));
        let fields = selectable.chars().map(|name| json!({"jsonPath": format!(".{name}")}));
        json!({"name": format!("v{index}"), "storage": index == 0, "selectableFields": Value::from_iter(fields),
            "schema": {"openAPIV3Schema": {"type": "object", "properties": Value::from_iter(properties)}}})
    });
        json!({"metadata": {"name": "cats.a.test"}, "spec": {"group": "a.test", "scope": "Cluster",
        "names": {"plural": "cats", "kind": "Cat"}, "versions": Value::from_iter(versions)}})
    }

    #[test]
    fn versions_share_both_schema_and_selectable_fields_or_neither() {
        let kind = &CustomResourceDefinition;
        for versions in [[("ab", "a"), ("ab", "a")], [("a", "a"), ("ab", "b")]] {
            assert_eq!(create(kind, definition(&versions)), [""; 0]);
        }
        for [first, second] in [[("a", "a"), ("ab", "a")], [("ab", "a"), ("ab", "b")]] {
            let stored = definition(&[first, second]);
            assert!(create(kind, stored.clone())[0].contains("may only be set when"));
            assert_eq!(update(kind, stored.clone(), stored.clone()), [""; 0]);
            let unknown = definition(&[(first.0, "z"), (second.0, "z")]);
            assert!(update(kind, unknown, stored)[0].contains("is an invalid path"));
        }
    }

    #[test]
    fn too_many_selectable_fields_may_stay_but_not_change() {
        let with = |selectable| definition(&[("abcdefghij", selectable)]);
        let errors = |new| update(&CustomResourceDefinition, with(new), with("abcdefghi"));
        assert_eq!(errors("abcdefghi"), [""; 0]);
        assert!(errors("abcdefghj")[0].contains("Too many"));
    }
}
