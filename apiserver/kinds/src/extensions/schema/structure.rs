//! The rules that make a schema structural: every field has one type, and `allOf`, `anyOf`, `oneOf` and `not` only
//! constrain values.

use keelson_cel::Pattern;
use keelson_machinery::field::ErrorType;
use keelson_machinery::{Cursor, FieldErrors, Value};

use super::{EMBEDDED, INT_OR_STRING, LIST_KEYS, LIST_TYPE, MAP_TYPE, PRESERVE, VALIDATIONS};
use super::{alternatives, expect, is_set, property, subschema};
use crate::{cells, check};

/// Keywords that an alternative may not use, and what they must be instead.
const STRUCTURAL_ONLY: &[(&str, &str)] = &[
    ("type", "empty"),
    ("title", "empty"),
    ("description", "empty"),
    ("nullable", "false"),
    ("default", "undefined"),
    (PRESERVE, "false"),
    (EMBEDDED, "false"),
    (INT_OR_STRING, "false"),
    (LIST_KEYS, "empty"),
    (LIST_TYPE, "undefined"),
    (MAP_TYPE, "undefined"),
    (VALIDATIONS, "empty"),
];

pub(super) fn validate(root: &Cursor) -> FieldErrors {
    let mut e = FieldErrors::default();
    node(&mut e, root, "at the root");
    let kind = root.child("type");
    if !matches!(kind.str(), "" | "object") {
        check::invalid_str(&mut e, &kind, "must be object at the root");
    }
    if is_set(root.value(), "additionalProperties") {
        e.forbidden(
            root.child("additionalProperties").path(),
            "must not be used at the root",
        );
    }
    if !is_set(root.value(), EMBEDDED) {
        resource_fields(&mut e, root);
    }
    root_metadata(&mut e, &property(root, "metadata"));
    for alternative in alternatives(root) {
        declared_outside(&mut e, &alternative, root);
    }
    // The error that ends a full list stays last.
    e.0.sort_by_cached_key(|error| (error.kind == ErrorType::TooMany, error.to_string()));
    e
}

fn node(e: &mut FieldErrors, c: &Cursor, position: &str) {
    let schema = c.value();
    match subschema(c, "items") {
        Some(items) => node(e, &items, "for specified array items"),
        None if schema["type"] == "array" => e.required(c.child("items").path(), "must be specified"),
        None => {}
    }
    let properties = c.child("properties").entries().map(|(_, property)| property);
    for field in properties.chain(subschema(c, "additionalProperties")) {
        node(e, &field, "for specified object fields");
    }
    for keyword in [PRESERVE, EMBEDDED] {
        if is_set(schema, INT_OR_STRING) && is_set(schema, keyword) {
            check::invalid(
                e,
                &c.child(keyword),
                format!("must be false if {INT_OR_STRING} is true"),
            );
        }
    }
    if is_set(schema, EMBEDDED) {
        embedded(e, c);
    } else if !["type", INT_OR_STRING, PRESERVE]
        .iter()
        .any(|keyword| is_set(schema, keyword))
    {
        e.required(c.child("type").path(), format!("must not be empty {position}"));
    }
    let unions = [&schema["anyOf"], &schema["allOf"][0]["anyOf"]].map(cells::list);
    let exempt: Vec<&Value> = unions
        .into_iter()
        .filter(|union| is_int_or_string(union))
        .flatten()
        .collect();
    constraints(e, c, &exempt);
}

/// `[{type: integer}, {type: string}]`, the only use of `type` that alternatives may make.
fn is_int_or_string(union: &[Value]) -> bool {
    let is_only = |schema: &Value, kind: &str| schema["type"] == kind && keywords(schema).count() == 1;
    matches!(union, [first, second] if is_only(first, "integer") && is_only(second, "string"))
}

/// The keywords of a schema, apart from those that only document it.
fn keywords(schema: &Value) -> impl Iterator<Item = &str> {
    let names = Cursor::root(schema).entries().map(|(keyword, _)| keyword);
    names.filter(|keyword| is_set(schema, keyword) && !matches!(*keyword, "example" | "externalDocs"))
}

fn constraints(e: &mut FieldErrors, c: &Cursor, exempt: &[&Value]) {
    if let Some(Err(error)) = c.value()["pattern"].as_str().map(Pattern::validate_charged) {
        check::invalid_str(
            e,
            &c.child("pattern"),
            format!("must be a valid regular expression, but isn't: {error}"),
        );
    }
    for nested in alternatives(c) {
        if !exempt.iter().any(|schema| std::ptr::eq(*schema, nested.value())) {
            alternative(e, &nested, exempt);
        }
    }
}

fn alternative(e: &mut FieldErrors, c: &Cursor, exempt: &[&Value]) {
    constraints(e, c, exempt);
    if let Some(items) = subschema(c, "items") {
        alternative(e, &items, &[]);
    }
    for (name, field) in c.child("properties").entries() {
        alternative(e, &field, &[]);
        if name == "metadata" {
            e.forbidden(field.path(), "must not be specified in a nested context");
        }
    }
    let additional = c.child("additionalProperties");
    if !additional.is_absent() && additional.bool() != Some(false) {
        e.forbidden(additional.path(), "must be undefined to be structural");
    }
    for (keyword, unset) in STRUCTURAL_ONLY
        .iter()
        .filter(|(keyword, _)| is_set(c.value(), keyword))
    {
        e.forbidden(
            c.child(keyword).path(),
            format!("must be {unset} to be structural"),
        );
    }
}

/// Every field that an alternative of the root constrains must also be declared outside it.
fn declared_outside(e: &mut FieldErrors, alternative: &Cursor, outside: &Cursor) {
    if outside.is_absent() {
        e.required(
            outside.path(),
            format!("because it is defined in {}", alternative.path()),
        );
        return;
    }
    for nested in alternatives(alternative) {
        declared_outside(e, &nested, outside);
    }
    if let Some(items) = subschema(alternative, "items") {
        declared_outside(e, &items, &outside.child("items"));
    }
    for (name, field) in alternative.child("properties").entries() {
        declared_outside(e, &field, &property(outside, name));
    }
}

fn embedded(e: &mut FieldErrors, c: &Cursor) {
    expect(e, &c.child("type"), "object", &format!("{EMBEDDED} is true"));
    if is_set(c.value(), "additionalProperties") {
        e.forbidden(
            c.child("additionalProperties").path(),
            format!("must not be used if {EMBEDDED} is set"),
        );
    }
    if !is_set(c.value(), PRESERVE) && !is_set(c.value(), "properties") {
        e.required(
            c.child("properties").path(),
            format!("must not be empty if {EMBEDDED} is true without {PRESERVE}"),
        );
    }
    resource_fields(e, c);
}

fn resource_fields(e: &mut FieldErrors, c: &Cursor) {
    for (name, wanted) in [
        ("apiVersion", "string"),
        ("kind", "string"),
        ("metadata", "object"),
    ] {
        let field = property(c, name);
        if !field.is_absent() && field.value()["type"] != wanted {
            check::invalid_str(e, &field.child("type"), format!("must be {wanted}"));
        }
    }
}

fn root_metadata(e: &mut FieldErrors, metadata: &Cursor) {
    let other_keyword =
        keywords(metadata.value()).any(|keyword| !matches!(keyword, "type" | "default" | "properties"));
    let mut fields = metadata.child("properties").entries();
    if other_keyword || fields.any(|(name, _)| !matches!(name, "name" | "generateName")) {
        let detail = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        e.forbidden(metadata.path(), detail);
    }
}
