//! Run-time costs, compared with what Kubernetes 1.36 charges for the same expression and object.

use keelson_cel::{Budget, Environment, Type, Value, compile};
use serde_json::json;

const BUDGET_UNITS: u64 = 10_000_000;

fn cost(expression: &str) -> u64 {
    let object = json!({"s": "a".repeat(95), "u": "é".repeat(95), "p": "^a+b?c?d?$", "e": "", "k": "a", "n": 1,
        "l": [3, 1, 2], "w": ["b".repeat(25), "a"], "m": {"a": {"b": 1}}});
    let program = compile(expression, &Environment::default().with("object", Type::Dyn)).unwrap();
    let mut budget = Budget::new(BUDGET_UNITS);
    let outcome = program.evaluate(&vec![("object", Value::from(&object))], &mut budget);
    assert!(outcome.is_ok(), "{expression}: {outcome:?}");
    BUDGET_UNITS - budget.left()
}

/// Each line has upstream's cost, a tab and the expression. `<` marks a cost that may be lower here.
#[test]
fn expressions_cost_what_upstream_charges() {
    let mut different = Vec::new();
    for line in include_str!("prices.tsv").lines() {
        let (price, expression) = line.split_once('\t').unwrap();
        let (upstream, ours) = (price.trim_start_matches('<').parse().unwrap(), cost(expression));
        if ours > upstream || (ours < upstream && !price.starts_with('<')) {
            different.push(format!("{expression}: {ours}, upstream {upstream}"));
        }
    }
    assert!(different.is_empty(), "{different:#?}");
}
