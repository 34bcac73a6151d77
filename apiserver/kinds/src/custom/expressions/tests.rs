//! Rules that pass, fail, raise an error or exceed the budget.

use super::*;
use serde_json::json;

fn errors(schema: &Value, new: Value, old: Option<Value>) -> Vec<String> {
    let mut e = FieldErrors::default();
    Expressions::new(schema, true, Untyped::Dynamic)
        .unwrap()
        .judge(&new, old.as_ref(), &mut e);
    e.0.iter().map(ToString::to_string).collect()
}

fn with_rule(rule: Value) -> Value {
    json!({"type": "object", "properties": {"spec": {"type": "object", "x-kubernetes-validations": [rule],
        "properties": {
        "min": {"type": "integer"}, "max": {"type": "integer"}, "name": {"type": "string"},
        "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port"],
            "items": {"type": "object", "properties": {"port": {"type": "integer"}, "proto": {"type": "string"}}}}}}}})
}

#[test]
fn broken_rules_say_so_with_upstreams_texts() {
    let spec = json!({"spec": {"min": 5, "max": 3}});
    for (rule, expected) in [
        (json!({"rule": "self.min <= self.max || self.min == 5"}), None),
        (
            json!({"rule": "self.min <= self.max"}),
            Some(r#"spec: Invalid value: failed rule: self.min <= self.max"#),
        ),
        (
            json!({"rule": "self.min <= self.max", "message": "min is too large", "fieldPath": ".min",
                "reason": "FieldValueForbidden"}),
            Some("spec.min: Forbidden: min is too large"),
        ),
        (
            json!({"rule": "self.min <= self.max", "messageExpression": "'at most ' + string(self.max)"}),
            Some(r#"spec: Invalid value: at most 3"#),
        ),
        (
            json!({"rule": "self.name == 'x'"}),
            Some(r#"spec: Invalid value: "object": no such key: name evaluating rule: self.name == 'x'"#),
        ),
    ] {
        let expected: Vec<&str> = expected.into_iter().collect();
        assert_eq!(
            errors(&with_rule(rule.clone()), spec.clone(), None),
            expected,
            "{rule}"
        );
    }
}

#[test]
fn transitions_are_judged_on_updates_and_the_rest_where_it_changes() {
    let fixed = with_rule(json!({"rule": "self.name == oldSelf.name", "message": "name is immutable"}));
    let spec = |name: &str| json!({"spec": {"name": name, "min": 5, "max": 3}});
    assert!(errors(&fixed, spec("a"), None).is_empty());
    assert!(errors(&fixed, spec("a"), Some(spec("a"))).is_empty());
    assert_eq!(errors(&fixed, spec("b"), Some(spec("a"))).len(), 1);
    let ordered = with_rule(json!({"rule": "self.min <= self.max"}));
    assert!(
        errors(&ordered, spec("a"), Some(spec("a"))).is_empty(),
        "it was wrong before"
    );
    assert_eq!(errors(&ordered, spec("b"), Some(spec("a"))).len(), 1);
}

#[test]
fn items_are_compared_by_their_keys() {
    let mut schema = with_rule(json!({"rule": "true"}));
    schema["properties"]["spec"]["properties"]["ports"]["items"]["x-kubernetes-validations"] =
        json!([{"rule": "self.proto == oldSelf.proto"}]);
    let ports =
        |first: &str| json!({"spec": {"ports": [{"port": 2, "proto": "u"}, {"port": 1, "proto": first}]}});
    let old = json!({"spec": {"ports": [{"port": 1, "proto": "t"}]}});
    assert!(errors(&schema, ports("t"), Some(old.clone())).is_empty());
    let changed = errors(&schema, ports("x"), Some(old));
    assert!(
        changed.len() == 1 && changed[0].starts_with("spec.ports[1]: "),
        "{changed:?}"
    );
}

#[test]
fn a_rule_that_costs_too_much_ends_them_all() {
    let schema = json!({"type": "object", "properties": {"l": {"type": "array", "items": {"type": "integer"},
        "x-kubernetes-validations": [{"rule": "self.all(a, self.all(b, self.all(c, a + b + c >= 0)))"},
            {"rule": "false"}]}}});
    let list: Vec<i32> = (0..400).collect();
    let found = errors(&schema, json!({"l": list}), None);
    assert!(
        found.len() == 1 && found[0].contains("cost exceeds limit"),
        "{found:?}"
    );
}

#[test]
fn refuses_a_stored_list_whose_schema_became_an_object() {
    let items = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "self > 0"}]});
    let schema = json!({"type": "object", "properties": {"f": {"type": "object", "items": items}}});
    let stored = json!({"f": [1]});
    let found = errors(&schema, stored.clone(), Some(stored));
    assert!(
        found.concat().contains("rule compiler initialization error"),
        "{found:?}"
    );
    assert!(errors(&schema, json!({"f": {}}), None).is_empty());
}

#[test]
fn failures_below_a_long_key_show_its_start() {
    let item = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "self > 0"}]});
    let lists = json!({"type": "object", "additionalProperties": {"type": "array", "items": item}});
    let schema = json!({"type": "object", "properties": {"spec": lists}});
    let found = errors(&schema, json!({"spec": {"k".repeat(10_000): vec![0; 100]}}), None);
    assert_eq!(found.len(), 100);
    assert!(found.iter().all(|text| text.len() < 1_100));
}

#[test]
fn unchanged_value_that_breaks_a_rule_gives_a_warning_within_its_own_allowance() {
    let schema = with_rule(json!({"rule": "self.min <= self.max", "message": "min is too large"}));
    let expressions = Expressions::new(&schema, true, Untyped::Dynamic).unwrap();
    let [stored, changed] = [5, 6].map(|min| json!({"spec": {"min": min, "max": 3}}));
    assert_eq!(errors(&schema, stored.clone(), Some(stored.clone())), [""; 0]);
    assert_eq!(
        expressions.warnings(&stored, &stored),
        ["spec: Invalid value: min is too large"]
    );
    assert_eq!(expressions.warnings(&changed, &stored), [""; 0]);
    let nearly_spent = Work::new(1);
    nearly_spent.run(|| expressions.warnings(&stored, &stored));
    assert!(nearly_spent.check().is_ok());
}
