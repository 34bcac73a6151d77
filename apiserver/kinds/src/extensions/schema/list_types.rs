//! Checks `x-kubernetes-list-type`, `x-kubernetes-list-map-keys` and `x-kubernetes-map-type`.

use std::collections::HashSet;

use keelson_machinery::{Cursor, FieldErrors};

use super::{LIST_KEYS, LIST_TYPE, MAP_TYPE, expect, is_set, property, subschema};
use crate::{cells, check};

/// The starts of the messages by which [`super::Waiver`] recognizes its rules.
pub(super) const ATOMIC_ITEM: &str = "must be atomic as item of a list with";
pub(super) const IN_MAP_KEYS: &str = "this property is in";
pub(super) const NULLABLE_ITEM: &str = "cannot be nullable when";

pub(super) fn validate(e: &mut FieldErrors, c: &Cursor) {
    let schema = c.value();
    if is_set(schema, MAP_TYPE) {
        expect(e, &c.child("type"), "object", &format!("{MAP_TYPE} is specified"));
        check::supported(e, &c.child(MAP_TYPE), &["atomic", "granular"]);
    }
    if is_set(schema, LIST_TYPE) {
        expect(e, &c.child("type"), "array", &format!("{LIST_TYPE} is specified"));
        check::supported(e, &c.child(LIST_TYPE), &["atomic", "set", "map"]);
    }
    if is_set(schema, LIST_KEYS) {
        expect(
            e,
            &c.child(LIST_TYPE),
            "map",
            &format!("{LIST_KEYS} is non-empty"),
        );
    }
    let Some(list_type @ ("set" | "map")) = schema[LIST_TYPE].as_str() else {
        return;
    };
    let items = c.child("items");
    if list_type == "map" {
        map_items(e, c);
        mandatory_keys(e, &c.child(LIST_KEYS), &items);
    } else if schema["type"] == "array" {
        set_items(e, &items);
    }
    if is_set(items.value(), "nullable") {
        e.forbidden(
            items.child("nullable").path(),
            format!("{NULLABLE_ITEM} {LIST_TYPE} is {list_type}"),
        );
    }
}

fn set_items(e: &mut FieldErrors, items: &Cursor) {
    let schema = items.value();
    let keyword = match schema["type"].as_str() {
        Some("array") if is_set(schema, LIST_TYPE) => LIST_TYPE,
        Some("object") => MAP_TYPE,
        _ => return,
    };
    if schema[keyword] != "atomic" {
        let detail = format!("{ATOMIC_ITEM} {LIST_TYPE}=set");
        e.invalid(items.child(keyword).path(), schema[LIST_TYPE].clone(), detail);
    }
}

fn map_items(e: &mut FieldErrors, c: &Cursor) {
    let keys = c.child(LIST_KEYS);
    if keys.is_empty() {
        e.required(keys.path(), format!("must not be empty if {LIST_TYPE} is map"));
    }
    let Some(items) = subschema(c, "items") else {
        let items = c.child("items");
        match items.is_absent() {
            true => e.required(items.path(), format!("must have a schema if {LIST_TYPE} is map")),
            false => check::invalid(
                e,
                &items,
                format!("must only have a single schema if {LIST_TYPE} is map"),
            ),
        }
        return;
    };
    let condition = format!("if parent array's {LIST_TYPE} is map");
    if items.value()["type"] != "object" {
        check::invalid_str(e, &items.child("type"), format!("must be object {condition}"));
        return;
    }
    let mut seen = HashSet::new();
    for key in keys.items() {
        let field = property(&items, key.str());
        let kind = field.child("type");
        if field.is_absent() {
            check::invalid(e, &keys, "entries must all be names of item properties");
        } else if matches!(kind.str(), "array" | "object") {
            e.invalid(
                kind.path(),
                "object",
                format!("must be a scalar type {condition}"),
            );
        }
        if !seen.insert(key.str()) {
            check::invalid(e, &keys, "must not contain duplicate entries");
        }
    }
}

fn mandatory_keys(e: &mut FieldErrors, keys: &Cursor, items: &Cursor) {
    let reason = format!("{IN_MAP_KEYS} {LIST_KEYS}, so it");
    for key in keys.items() {
        let field = property(items, key.str());
        let required = cells::list(&items.value()["required"]).contains(key.value());
        if !field.is_absent() && !required && !is_set(field.value(), "default") {
            e.required(
                field.child("default").path(),
                format!("{reason} must have a default or be a required property"),
            );
        }
        if is_set(field.value(), "nullable") {
            e.forbidden(
                field.child("nullable").path(),
                format!("{reason} cannot be nullable"),
            );
        }
    }
}
