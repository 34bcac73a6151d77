//! Values at the edges of their types. The expected results are upstream's.

use keelson_cel::schema::{Declaration, Untyped};
use keelson_cel::{Budget, Environment, Type, Value, compile};
use serde_json::{Value as Json, json};

/// The result as JSON, or the error. `self` has a schema, and `object` is the same value without one.
fn run(expression: &str) -> Json {
    let text = |format: &str| json!({"type": "string", "format": format});
    let list = |items: Json| json!({"type": "array", "items": items});
    let schema = json!({"type": "object", "properties": {
        "never": text("date-time"), "zero": text("date-time"), "bad": text("date-time"), "day": text("date"),
        "bits": text("byte"), "waits": list(text("duration")), "weights": list(json!({"type": "number"}))}});
    let value = json!({"never": "9999-12-31T23:59:59.5Z", "zero": "0000-01-01T00:00:00Z", "day": "9999-12-31",
        "bad": "2026-01-01t00:00:00z", "bits": "YR==", "waits": [], "weights": []});
    let declared = Declaration::new(&schema, "Spec", false, Untyped::Hidden).unwrap();
    let environment = Environment::default()
        .with("self", declared.cel_type().clone())
        .with("object", Type::Dyn);
    let variables = vec![("self", declared.read(&value)), ("object", Value::from(&value))];
    let Ok(program) = compile(expression, &environment) else {
        return json!("does not compile");
    };
    match program.evaluate(&variables, &mut Budget::new(1_000)) {
        Ok(value) => value.to_json().unwrap(),
        Err(error) => json!({"error": error.to_string()}),
    }
}

fn check(cases: &[(&str, Json)]) {
    let results = cases.iter().map(|(text, wanted)| (text, wanted, run(text)));
    let wrong = results.filter(|(_, wanted, got)| *wanted != got);
    let wrong = Vec::from_iter(wrong.map(|(text, _, got)| format!("{text}: {got}")));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn timestamps_cover_the_years_1_to_9999() {
    let overflow = || json!({"error": "timestamp overflow"});
    check(&[
        ("self.never > self.day && self.day > self.zero", json!(true)),
        ("string(self.never)", json!("9999-12-31T23:59:59.5Z")),
        (
            "self.never == timestamp('9999-12-31T22:59:59.5-01:00')",
            json!(true),
        ),
        ("(self.never - self.day).getHours()", json!(23)),
        ("self.never.getFullYear('Europe/Berlin')", json!(10_000)),
        ("self.never.getDayOfWeek()", json!(5)),
        ("type(self.never) == type(self.zero)", json!(true)),
        ("int(timestamp(253402300799))", json!(253_402_300_799_i64)),
        ("int(timestamp('1969-12-31T23:59:59.5Z'))", json!(-1)),
        ("self.never + duration('1s')", overflow()),
        ("timestamp('0001-01-01T00:00:00Z') - duration('1ns')", overflow()),
        ("timestamp(object.zero)", overflow()),
        ("timestamp('0000-12-31T00:00:00Z')", json!("does not compile")),
    ]);
}

#[test]
fn timestamps_keep_their_offset() {
    check(&[
        (
            "string(timestamp('2024-03-01T10:00:00+02:00'))",
            json!("2024-03-01T10:00:00+02:00"),
        ),
        (
            "string(timestamp('2024-03-01T10:00:00-00:30') + duration('1h'))",
            json!("2024-03-01T11:00:00-00:30"),
        ),
        ("timestamp('2024-03-01T10:00:00+02:00').getHours()", json!(8)),
    ]);
}

#[test]
fn unreadable_text_is_an_error_where_it_is_used() {
    let message = "Invalid date-time formatted string 2026-01-01t00:00:00z";
    check(&[
        ("self.bad != self.never", json!({"error": message})),
        ("self.bits == b'a'", json!(true)),
    ]);
}

#[test]
fn values_keep_their_checked_type() {
    check(&[
        ("self.waits.sum() <= duration('1h')", json!(true)),
        ("self.weights.sum() + 0.5", json!(0.5)),
        ("object.weights.map(w, uint(w)).sum() + 1u", json!(1)),
        ("{1u: 'a'}.map(k, k + 1u)", json!([2])),
        ("double(2) * 1.5", json!(3)),
    ]);
}

#[test]
fn lists_have_no_fields() {
    let error = || json!({"error": "unsupported index type 'string' in list"});
    check(&[
        ("has(object.waits.x)", error()),
        ("object.waits.?x.hasValue()", error()),
        ("object.waits.x", error()),
    ]);
}

#[test]
fn last_entry_of_a_map_literal_wins() {
    check(&[
        ("{'a': 1, 'a': 2}", json!({"a": 2})),
        ("{'a': 1, ?'a': optional.none()}", json!({})),
    ]);
}

#[test]
fn string_positions_count_code_points() {
    check(&[
        ("'a'.indexOf('b', 5)", json!(-1)),
        ("'a'.indexOf('', 5)", json!(5)),
        ("'aa'.lastIndexOf('a', 2)", json!(-1)),
        ("'aéoé'.lastIndexOf('é', 2)", json!(1)),
        ("'aéoé'.lastIndexOf('oé', 3)", json!(2)),
        (
            r"strings.quote('\a\v\u0001\u0301\\')",
            json!("\"\\a\\v\u{1}\u{301}\\\\\""),
        ),
    ]);
}
