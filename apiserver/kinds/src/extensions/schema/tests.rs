//! Schemas that are accepted and refused. The differential tests compare many more with upstream.

use serde_json::json;

use super::*;

fn errors(field: &Value) -> String {
    let root = json!({"type": "object", "properties": {"f": field}});
    validate(&Cursor::root(&root), false, &[]).to_string()
}

#[test]
fn accepts_unusual_but_valid_schemas() {
    for field in [
        json!({"type": "string", INT_OR_STRING: true}),
        json!({"anyOf": [{"type": "integer"}, {"type": "string"}], INT_OR_STRING: true, "default": 1}),
        json!({"type": "object", "additionalProperties": false}),
        json!({"type": "object", PRESERVE: true, "default": {"any": 1}}),
    ] {
        assert_eq!(errors(&field), "[]", "{field}");
    }
}

#[test]
fn refuses_unsound_schemas() {
    let keyed = json!({"type": "object", "properties": {"k": {"type": "string"}}});
    let rule = |rule: Value| json!({"type": "string", "maxLength": 9, VALIDATIONS: [rule]});
    for (field, expected) in [
        (
            json!({"type": "string", "pattern": "a(?=b)"}),
            "unsupported Perl syntax: `(?=`",
        ),
        (
            json!({"type": "boolean", "default": 1}),
            "properties[f].default: Invalid value: \"integer\"",
        ),
        (
            json!({"type": "object", "default": {"x": 1}}),
            "must not have unknown fields",
        ),
        (
            json!({"type": "array", LIST_TYPE: "map", LIST_KEYS: ["k"], "items": keyed}),
            "must have a default",
        ),
        (
            json!({"type": "array", LIST_TYPE: "set", "items": keyed}),
            "must be atomic",
        ),
        (
            json!({"type": "string", "not": {"type": "string"}}),
            "must be empty to be structural",
        ),
        (
            json!({"type": "array", "items": rule(json!({"rule": "self >= oldSelf"}))}),
            "uncorrelatable",
        ),
        (
            rule(json!({"rule": "nosuch"})),
            "compilation failed: ERROR: <input>:1:1: undeclared",
        ),
        (
            rule(json!({"rule": "true", "messageExpression": "1"})),
            "must evaluate to a string",
        ),
        (
            rule(json!({"rule": "true", "fieldPath": ".x"})),
            "must be a valid path",
        ),
    ] {
        assert!(errors(&field).contains(expected), "{field}: {}", errors(&field));
    }
}

#[test]
fn bounds_bring_a_rule_within_the_cost_budget() {
    let mut list = json!({"type": "array", "items": {"type": "string"},
        VALIDATIONS: [{"rule": "self.all(x, x.contains('a'))"}]});
    assert!(errors(&list).contains("estimated rule cost exceeds budget by factor of more than 100x"));
    list["maxItems"] = 25.into();
    assert_eq!(errors(&list), "[]");
}

#[test]
fn limits_nesting() {
    let nested = |depth| {
        (1..depth).fold(
            json!({"type": "string"}),
            |items, _| json!({"type": "array", "items": items}),
        )
    };
    assert_eq!(errors(&nested(DEPTH_MAX)), "[]");
    assert!(errors(&nested(DEPTH_MAX + 1)).contains("nested too deeply"));
}

#[test]
fn default_resource_has_the_types_of_metadata() {
    for (metadata, is_valid) in [
        (json!({"labels": {"a": "1"}}), true),
        (json!({"labels": {"a": 1}}), false),
        (json!(1), false),
    ] {
        let found = errors(
            &json!({"type": "array", "items": {"type": "object", EMBEDDED: true, PRESERVE: true},
            "default": [{"apiVersion": "v1", "kind": "Secret", "metadata": metadata}]}),
        );
        assert_eq!(found == "[]", is_valid, "{found}");
        assert_eq!(
            found.contains("default[0].metadata: Invalid value"),
            !is_valid,
            "{found}"
        );
    }
}

#[test]
fn error_in_a_default_names_its_property() {
    let found = errors(&json!({"type": "object", "default": {"pod": {"metadata": 1}},
        "properties": {"pod": {"type": "object", EMBEDDED: true, PRESERVE: true}}}));
    assert!(found.contains("default.pod.metadata: Invalid value"), "{found}");
}

#[test]
fn rules_of_a_broken_schema_are_checked_only_if_its_error_is_waived() {
    let root = json!({"type": "object", VALIDATIONS: [{"rule": "nosuch"}],
        "properties": {"f": {"type": "array", LIST_TYPE: "set", "items": {"type": "object"}}}});
    let count = |waived: &[Waiver]| validate(&Cursor::root(&root), false, waived).0.len();
    assert_eq!(count(&[]), 1);
    assert_eq!(count(&[Waiver::KnownType]), 1);
    assert_eq!(count(&[Waiver::AtomicSetItems]), 2);
}

#[test]
fn unknown_map_type_has_no_old_values() {
    let found = errors(&json!({"type": "object", MAP_TYPE: "other",
        "properties": {"a": {"type": "boolean", VALIDATIONS: [{"rule": "oldSelf"}]}}}));
    assert!(found.contains("uncorrelatable"), "{found}");
}

#[test]
fn default_gets_upstreams_errors() {
    let positive = json!({"type": "integer", VALIDATIONS: [{"rule": "self > 0"}]});
    for (field, expected) in [
        (
            json!({"type": "array", "maxItems": 9, "items": positive, "default": [1, 0]}),
            "default[1]: Invalid value: 0",
        ),
        (
            json!({"type": "object", "properties": {"any": {PRESERVE: true}}, "default": {},
            VALIDATIONS: [{"rule": "!has(self.any)"}]}),
            "default: Invalid value: \"object\": rule compile error",
        ),
        (
            json!({"type": "object", EMBEDDED: true, PRESERVE: true, "default": {"kind": 1, "metadata": 1}}),
            "default.kind: Invalid value: 1: must be a string",
        ),
    ] {
        let root = json!({"type": "object", "properties": {"f": field}});
        let found = validate(&Cursor::root(&root), false, &[]);
        assert!(
            found.0.len() == 1 && found.to_string().contains(expected),
            "{found}"
        );
    }
}

#[test]
fn default_resources_lose_unknown_metadata() {
    let with = |metadata: Value| {
        let odd = json!({"metadata": {"odd": 1}});
        json!({"properties": {"f": {"items": {EMBEDDED: true}, "default": [{"metadata": metadata, "spec": odd}]}}})
    };
    let mut root = with(json!({"name": "a", "odd": 1}));
    prune_metadata(&mut root, true);
    assert_eq!(root, with(json!({"name": "a"})));
}
