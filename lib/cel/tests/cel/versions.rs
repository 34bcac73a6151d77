//! What Kubernetes 1.37 changed.

use keelson_cel::schema::{Declaration, Untyped};
use keelson_cel::{Budget, Environment, Value, compile};
use serde_json::json;

/// Evaluates an expression whose `self` is the set `[a, b]`.
fn holds(expression: &str) -> bool {
    let schema = json!({"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"});
    holds_for(&schema, &json!(["a", "b"]), expression)
}

fn holds_for(schema: &serde_json::Value, list: &serde_json::Value, expression: &str) -> bool {
    let own = Declaration::new(schema, "list", false, Untyped::Hidden).unwrap();
    let program = compile(
        expression,
        &Environment::default().with("self", own.cel_type().clone()),
    )
    .unwrap();
    let result = program.evaluate(&vec![("self", own.read(list))], &mut Budget::new(1000));
    matches!(result.unwrap(), Value::Bool(true))
}

#[test]
fn set_does_not_equal_a_list_with_duplicates() {
    assert!(holds("self == ['b', 'a']"));
    assert!(!holds("self == ['a', 'a']"));
    assert!(holds("self + ['c', 'a', 'c'] + ['c'] == ['c', 'b', 'a']"));
}

#[test]
fn map_list_does_not_equal_a_list_with_duplicates() {
    let schema = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["key"],
        "items": {"type": "object", "properties": {"key": {"type": "string"}}}});
    let holds = |expression| holds_for(&schema, &json!([{"key": "a"}, {"key": "b"}]), expression);
    assert!(holds("self == [self[1], self[0]] && self + self == self"));
    assert!(!holds("self == [self[0], self[0]]"));
}

#[test]
fn includes_runs_but_is_hidden_from_new_expressions() {
    assert!(holds("self.includes('b') && 'a'.includes('a')"));
    assert!(!holds("self.includes('c') || 'ab'.includes('a')"));
    let error = compile("[1].includes(1)", &Environment::default().for_new_expressions()).unwrap_err();
    assert!(
        error.to_string().contains("undeclared reference to 'includes'"),
        "{error}"
    );
}

#[test]
fn cost_of_a_name_is_bounded_by_its_length() {
    let resource = Declaration::new(&json!({"type": "object"}), "resource", true, Untyped::Hidden).unwrap();
    let environment = Environment::default().with("self", resource.cel_type().clone());
    let cost = |expression| {
        compile(expression, &environment)
            .unwrap()
            .estimate_cost(&resource)
    };
    assert!(cost("self.metadata.name.contains('a')") < 200);
    assert!(cost("self.kind.contains('a')") > 100_000);
}
