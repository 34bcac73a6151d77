//! Tests of schema validation and ratcheting.

use super::*;
use serde_json::json;

fn errors(schema: Value, value: Value, old: Option<Value>) -> Vec<String> {
    let mut e = FieldErrors::default();
    Rules::of(&schema).check_write("", &value, old.as_ref(), &mut e);
    e.0.iter().map(ToString::to_string).collect()
}

/// A schema of one field.
fn of_field(schema: Value) -> Value {
    json!({"type": "object", "properties": {"f": schema}})
}

/// Each case is a schema, a value and the expected errors.
fn are_told(cases: &[(Value, Value, Vec<&str>)]) {
    for (schema, value, expected) in cases {
        let found = errors(of_field(schema.clone()), json!({"f": value}), None);
        assert_eq!(&found, expected, "{schema}");
    }
}

#[test]
fn texts_are_upstreams() {
    are_told(&[
        (
            json!({"type": "integer"}),
            json!("x"),
            vec![r#"f: Invalid value: "string": f in body must be of type integer: "string""#],
        ),
        (
            json!({"type": "string"}),
            json!(null),
            vec![r#"f: Invalid value: "null": f in body must be of type string: "null""#],
        ),
        (json!({"type": "string", "nullable": true}), json!(null), vec![]),
        (
            json!({"x-kubernetes-int-or-string": true}),
            json!(true),
            vec![r#"f: Invalid value: "boolean": f in body must be of type integer,string: "boolean""#],
        ),
        (
            json!({"type": "string", "pattern": "^a+$"}),
            json!("b"),
            vec![r#"f: Invalid value: "b": f in body should match '^a+$'"#],
        ),
        (
            json!({"type": "string", "minLength": 2, "enum": ["aa", "bb"]}),
            json!("a"),
            vec![
                r#"f: Invalid value: "a": f in body should be at least 2 chars long"#,
                r#"f: Unsupported value: "a": supported values: "aa", "bb""#,
            ],
        ),
        (
            json!({"type": "string", "maxLength": 1}),
            json!("ab"),
            vec!["f: Too long: may not be more than 1 byte"],
        ),
        (
            json!({"type": "integer", "maximum": 10}),
            json!(15),
            vec!["f: Invalid value: 15: f in body should be less than or equal to 10"],
        ),
        (
            json!({"type": "number", "minimum": 1, "exclusiveMinimum": true, "multipleOf": 0.5}),
            json!(0.7),
            vec![
                "f: Invalid value: 0.7: f in body should be a multiple of 0.5",
                "f: Invalid value: 0.7: f in body should be greater than 1",
            ],
        ),
    ]);
}

#[test]
fn texts_of_lists_formats_and_junctors_are_upstreams() {
    let junctor = |name: &str| json!({name: [{"type": "integer"}, {"minimum": 5}]});
    are_told(&[
        (
            json!({"type": "array", "minItems": 1}),
            json!([]),
            vec!["f: Invalid value: 0: f in body should have at least 1 items"],
        ),
        (
            json!({"type": "array", "maxItems": 1}),
            json!([1, 2]),
            vec!["f: Too many: 2: must have at most 1 item"],
        ),
        (
            json!({"type": "string", "format": "date-time"}),
            json!("now"),
            vec![r#"f: Invalid value: "now": f in body must be of type date-time: "now""#],
        ),
        (
            junctor("oneOf"),
            json!(7),
            vec![
                r#"<nil>: Invalid value: "": "f" must validate one and only one schema (oneOf). Found 2 valid alternatives"#,
            ],
        ),
        (
            junctor("anyOf"),
            json!(1.5),
            vec![
                r#"<nil>: Invalid value: "": "f" must validate at least one schema (anyOf)"#,
                r#"f: Invalid value: "number": f in body must be of type integer: "number""#,
            ],
        ),
        (
            json!({"not": {"type": "integer"}}),
            json!(1),
            vec![r#"<nil>: Invalid value: "": "f" must not validate the schema (not)"#],
        ),
    ]);
}

#[test]
fn objects_and_lists_name_the_place() {
    let item = json!({"type": "object", "required": ["name"], "properties": {"name": {"type": "string"}}});
    let list = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        "items": item});
    let value = json!({"f": [{"name": "a"}, {"x": 1}, {"name": "a"}]});
    assert_eq!(
        errors(of_field(list), value, None),
        [
            "f[1].name: Required value",
            r#"f[2]: Duplicate value: {"name":"a"}"#
        ]
    );
    let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true});
    assert_eq!(
        errors(of_field(embedded), json!({"f": {"kind": "Pod"}}), None),
        ["f.apiVersion: Required value"]
    );
}

#[test]
fn int32_has_a_range() {
    let int32 = json!({"type": "integer", "format": "int32"});
    let refused = r#"<nil>: Invalid value: "": Checked value must be of type integer with format int32 in f"#;
    are_told(&[
        (int32.clone(), json!(i32::MAX), vec![]),
        (int32, json!(1_i64 << 31), vec![refused]),
    ]);
}

#[test]
fn integers_have_64_bits_with_a_sign() {
    for schema in [
        json!({"type": "integer"}),
        json!({"type": "integer", "format": "int64"}),
    ] {
        let is_valid = |value: u64| errors(of_field(schema.clone()), json!({"f": value}), None).is_empty();
        assert_eq!(
            [(1 << 63) - 1, 1 << 63, u64::MAX].map(is_valid),
            [true, false, false],
            "{schema}"
        );
    }
}

#[test]
fn errors_are_bounded() {
    let items: Vec<usize> = (0..3 * ERRORS_MAX).map(|index| index / 2).collect();
    for schema in [
        json!({"type": "array", "items": {"type": "string"}}),
        json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "integer"}}),
    ] {
        assert_eq!(
            errors(of_field(schema), json!({"f": items}), None).len(),
            ERRORS_MAX
        );
    }
}

#[test]
fn an_update_may_keep_what_was_wrong() {
    let item = json!({"type": "object",
        "properties": {"name": {"type": "string"}, "n": {"type": "integer", "maximum": 1}}});
    let schema = json!({"type": "object", "required": ["r"], "properties": {
        "a": {"type": "string", "pattern": "^x$"},
        "l": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            "items": item}}});
    let old = json!({"a": "y", "l": [{"name": "p", "n": 5}], "r": 1});
    let new = json!({"a": "y", "l": [{"name": "q", "n": 1}, {"name": "p", "n": 5}], "r": 1});
    assert_eq!(
        errors(schema.clone(), new, Some(old.clone())),
        Vec::<String>::new()
    );
    let worse = json!({"a": "z", "l": [{"name": "p", "n": 6}], "r": 1});
    assert_eq!(errors(schema, worse, Some(old)).len(), 2);
}

#[test]
fn validates_unchanged_embedded_resources() {
    let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true});
    let schema = of_field(json!({"type": "array", "maxItems": 0, "items": embedded}));
    let old = json!({"f": [{"kind": "Pod"}]});
    for new in [old.clone(), json!({"f": old["f"], "other": 1})] {
        assert_eq!(
            errors(schema.clone(), new, Some(old.clone())),
            ["f[0].apiVersion: Required value"]
        );
    }
}

#[test]
fn errors_below_a_long_key_show_its_start() {
    let in_map = |schema| json!({"type": "object", "additionalProperties": schema});
    let key = "k".repeat(10_000);
    let strings = in_map(json!({"type": "array", "items": {"type": "string"}}));
    let found = errors(strings, json!({&key: vec![0; 100]}), None);
    assert_eq!(found.len(), 100);
    assert!(found.iter().all(|text| text.len() < 2_200));

    let resources = in_map(json!({"type": "object", "x-kubernetes-embedded-resource": true}));
    for (label, count) in [("valid", 0), ("not valid", 1)] {
        let unnamed = json!({"apiVersion": "v1", "kind": "A", "metadata": {"labels": {"a": label}}});
        assert_eq!(
            errors(resources.clone(), json!({&key: unnamed}), None).len(),
            count
        );
    }
}

#[test]
fn patterns_share_the_work_of_a_request() {
    let fields =
        |value: fn(usize) -> Value| Value::from_iter((0..100).map(|at| (format!("f{at}"), value(at))));
    let properties = fields(|at| json!({"type": "string", "pattern": format!("^.{{1,200}}$|{at}")}));
    let schema = json!({"type": "object", "properties": properties});
    let found = keelson_cel::Work::new(10_000_000).run(|| errors(schema, fields(|_| json!("a")), None));
    assert!((1..100).contains(&found.len()), "{found:?}");
    assert!(
        found[0].ends_with("exceed the limit of 10000000 units of work"),
        "{found:?}"
    );
}

#[test]
fn pattern_that_cannot_be_evaluated_is_not_a_mismatch() {
    let (pattern, short) = (json!({"pattern": "^a+$"}), json!({"maxLength": 1}));
    for schema in [
        json!({"not": pattern}),
        json!({"oneOf": [pattern, {}]}),
        json!({"not": {"anyOf": [short, pattern]}}),
        json!({"not": {"allOf": [pattern]}}),
        json!({"not": {"oneOf": [short, pattern]}}),
    ] {
        let work = keelson_cel::Work::for_request();
        work.cancel();
        let found = work.run(|| errors(of_field(schema.clone()), json!({"f": "aa"}), None));
        assert!(
            matches!(&found[..], [only] if only.contains("f in body cannot be matched")),
            "{schema}: {found:?}"
        );
    }
}

#[test]
fn errors_of_the_whole_value_name_the_object_or_its_status() {
    let schema = json!({"type": "object", "minProperties": 2, "not": {"required": ["f"]},
        "properties": {"f": {"type": "string"}}});
    for (root, whole, field) in [("", "<nil>", "f"), ("status", "status", "status.f")] {
        let mut e = FieldErrors::default();
        Rules::of(&schema).check_write(root, &json!({"f": 1}), None, &mut e);
        let fields: Vec<&str> = e.0.iter().map(|error| error.field.as_str()).collect();
        assert_eq!(fields, [whole, whole, field]);
        assert!(e.0.iter().all(|error| !error.detail.contains("status")), "{e}");
    }
}

#[test]
fn duplicate_in_a_map_has_its_key_in_brackets() {
    let map = |values: Value| json!({"type": "object", "additionalProperties": values});
    are_told(&[(
        map(map(json!({"type": "array", "x-kubernetes-list-type": "set"}))),
        json!({"a": {"b": [7, 7]}}),
        vec!["f[a][b][1]: Duplicate value: 7"],
    )]);
}
