//! Unusual uses of the language. The expected results are those of Kubernetes 1.36.

use keelson_cel::admission::with_variables;
use keelson_cel::{Budget, Environment, Type, Value, compile};
use serde_json::json;

/// The result, or `None` if the evaluation fails. A validation must be a boolean for the checker too.
fn run(expression: &str) -> Option<bool> {
    let declared = [("size".to_owned(), Type::Int)];
    let environment = with_variables(Environment::default().with("object", Type::Dyn), &declared);
    let program = compile(expression, &environment).expect(expression);
    assert_eq!(*program.output(), Type::Bool, "{expression}");
    let object = Value::from(&json!({"size": 3, "mixed": [2, "a", 1], "numbers": [1, 2.5]}));
    let variables = vec![("object", object), ("variables.size", Value::Int(3))];
    program
        .evaluate(&variables, &mut Budget::new(1_000))
        .ok()?
        .as_bool()
}

fn all_hold(expressions: &[&str]) {
    let failed = Vec::from_iter(expressions.iter().filter(|one| run(one) != Some(true)));
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn optionals() {
    all_hold(&[
        "object.size.orValue(0) == 3",
        "(object.size > 1 ? optional.of(true) : optional.none()).orValue(false)",
        "optional.none().a[0].or(optional.none()).orValue(true)",
        "{}.?a.orValue(true)",
        "{'a': optional.none()}.?a.hasValue()",
        "[optional.of(true)][?0].value().value()",
        "optional.ofNonZeroValue(optional.none()).hasValue()",
        "!optional.ofNonZeroValue(timestamp('0001-01-01T01:00:00+01:00')).hasValue()",
    ]);
}

#[test]
fn variables_are_an_object() {
    all_hold(&[
        "variables.?size.orValue(0) == 3",
        "has(variables.size) && !has(dyn(variables).other)",
        "[variables][0].size == 3",
    ]);
}

#[test]
fn formats() {
    all_hold(&[
        "'%e|%.15e'.format([1500.0, -0.025]) == '1.500000×10⁰³|-2.500000×10⁻⁰²'",
        "'%f|%e|%.0f'.format([double('-Inf'), 'Infinity', -0.0]) == '-∞|     ∞|0'",
        r#"'%s'.format([[double('Inf'), '\a']]) == r'["+Inf", "\a"]'"#,
        "'%s'.format([{9: 0, 10: 0}]) == '{10:0, 9:0}'",
    ]);
}

#[test]
fn texts() {
    all_hold(&[
        "'''a\r\nb\rc''' == 'a\\nb\\nc'",
        "url('/%41%2f(').getEscapedPath() == '/%41%2f('",
        "url('/%41%2f( ').getEscapedPath() == '/A/%28%20'",
    ]);
}

#[test]
fn items_without_a_common_order() {
    all_hold(&[
        "object.mixed.isSorted()",
        "object.mixed.min() == 1",
        "[1.0, double('NaN')].max() == 1.0",
    ]);
    assert_eq!(run("object.numbers.sort().size() == 2"), None);
}
