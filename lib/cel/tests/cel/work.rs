//! The bound on real work and memory, for expressions that upstream's prices make cheap.

use keelson_cel::{
    Budget, Environment, EvaluateError, Type, Value, Variables, Work, WorkError, compile, compile_within,
};
use serde_json::json;

/// A small allowance, which an unoptimized build uses up quickly.
const LIMIT: u64 = 20_000_000;

fn environment() -> Environment {
    Environment::default()
        .with("object", Type::Dyn)
        .for_new_expressions()
}

fn evaluate(expression: &str, object: &serde_json::Value) -> Result<Value, EvaluateError> {
    let program = compile(expression, &environment()).unwrap();
    program.evaluate(
        &vec![("object", Value::from(object))],
        &mut Budget::new(10_000_000),
    )
}

/// Why the allowance stopped during the expression.
fn stop_of(expression: &str, work: &Work) -> WorkError {
    let object = json!({"text": "ab".repeat(50_000), "list": vec![0; 1_000]});
    let error = work.run(|| evaluate(expression, &object)).unwrap_err();
    let stop = work.check().expect_err(expression);
    assert_eq!(error.to_string(), stop.to_string());
    stop
}

/// `a` is `first`, replaced forty times by `step`.
fn doubled(first: &str, step: &str, body: &str) -> String {
    format!(
        "[{first}]{}.all(a, {body})",
        format!(".map(a, dyn({step}))").repeat(40)
    )
}

#[test]
fn literal_patterns_are_checked_without_compiling() {
    let calls = Vec::from_iter((200..264).map(|count| format!(r"''.matches('\\pL{{{count}}}')")));
    assert!(compile_within(&calls.join(" || "), &environment(), &Work::new(LIMIT)).is_ok());
}

#[test]
fn types_cannot_double_without_end() {
    let expression = format!("[1]{}", ".map(a, {a: a})".repeat(100));
    let error = compile(&expression, &environment()).unwrap_err();
    assert_eq!(error.issues[0].message, "type exceeds the limit of 512 parts");
}

#[test]
fn compiling_is_charged_to_the_request_for_new_expressions_only() {
    for expression in ["object.a == 1 || ".repeat(100) + "true", "a||".repeat(50) + "a"] {
        let work = Work::new(LIMIT);
        let errors =
            work.run(|| Vec::from_iter((0..100).map(|_| compile(&expression, &environment()).err())));
        let last = errors[99].as_ref().unwrap();
        assert_eq!(last.issues[0].message, WorkError::Exhausted(LIMIT).to_string());
        assert!(work.run(|| compile("true", &Environment::default())).is_ok());
    }
}

#[test]
fn compile_errors_show_a_hundred_mistakes() {
    let error = compile(&("a||".repeat(149) + "a"), &environment())
        .unwrap_err()
        .to_string();
    assert_eq!(error.matches("ERROR").count(), 100);
    assert!(error.ends_with("\n50 more errors were truncated"));
}

#[test]
fn values_cannot_double_without_end() {
    for expression in [
        doubled("dyn('x')", "a + a", "true"),
        doubled("dyn(b'x')", "a + a", "true"),
        "object.text.replace('', object.text)".to_owned(),
        (0..4).fold("true".to_owned(), |body, _| {
            format!("cel.bind(a, lists.range(100).map(x, object.text + object.text), size(a) > 0 && {body})")
        }),
        "object.list.map(x, object.text + object.text) == [] || true".to_owned(),
    ] {
        assert_eq!(
            stop_of(&expression, &Work::for_request()),
            WorkError::Memory,
            "{expression}"
        );
    }
}

#[test]
fn temporary_values_do_not_add_up() {
    let object = json!({"text": "a".repeat(100_000), "list": vec![0; 1_000]});
    let result = evaluate(
        "object.list.all(x, size(bytes(object.text + object.text)) > 0)",
        &object,
    );
    assert_eq!(result.unwrap().as_bool(), Some(true));
}

#[test]
fn cheap_expressions_stop_at_the_limit_of_work() {
    for expression in [
        doubled("[1]", "a + a", "true"),
        doubled("1", "[a, a]", "a == a"),
        doubled("''", "[a, a]", "[a].indexOf(a) == 0"),
        doubled("1", "[a, a]", "'%s'.format([a]) != ''"),
        "object.list.all(x, object.text.charAt(0) == 'a')".to_owned(),
        "object.list.all(x, object.list.all(y, y in object.list + object.list))".to_owned(),
        "object.list.all(x, object.list.exists_one(y, false) || true)".to_owned(),
        "object.list.all(x, int(object.text) == 1 || true)".to_owned(),
        r"object.list.all(i, x, !'é'.matches('\\pL{20}' + string(i)))".to_owned(),
        r"'a'.matches('(?i)[\\x{0}-\\x{10ffff}][\\x{1}-\\x{10ffff}][\\W]')".to_owned(),
        "object.text.findAll('[ab]*c|a').size() > 0".to_owned(),
    ] {
        assert_eq!(
            stop_of(&expression, &Work::new(LIMIT)),
            WorkError::Exhausted(LIMIT),
            "{expression}"
        );
    }
}

#[test]
fn patterns_from_a_list_are_compiled_once() {
    let keys = Vec::from_iter((0..1_000).map(|number| format!("key-{number}")));
    let patterns = Vec::from_iter((0..20).map(|number| format!("(?i)secret{number}")));
    let object = json!({"keys": keys, "patterns": patterns});
    let expression = "object.keys.all(k, !object.patterns.exists(p, k.matches(p)))";
    let result = Work::new(5 * LIMIT).run(|| evaluate(expression, &object));
    assert_eq!(result.unwrap().as_bool(), Some(true));
}

#[test]
fn searches_agree_with_the_regex_crate() {
    // The last patterns are too large for a reverse search, and need too many DFA states.
    let mixed = String::from_iter((0..400_u32).map(|at| ['a', 'b'][(at * at / 7 % 2) as usize]));
    for pattern in [
        "",
        "a*",
        r"\b",
        "é|b+",
        "(?m)^.|$",
        "a|ab",
        "a.*?b",
        r"\pL{1,80}",
        "[ab]*a[ab]{40}",
    ] {
        let regex = keelson_cel::go_regex(pattern).unwrap();
        for text in ["", "baaab", "aé b\nab é", &mixed] {
            let object = json!({"text": text, "pattern": pattern});
            let found = evaluate("object.text.findAll(object.pattern)", &object).unwrap();
            let wanted = Vec::from_iter(regex.find_iter(text).map(|found| found.as_str()));
            assert_eq!(found.to_json(), Some(json!(wanted)), "{pattern} in {text}");
            let matches = evaluate("object.text.matches(object.pattern)", &object).unwrap();
            assert_eq!(matches.as_bool(), Some(!wanted.is_empty()));
        }
    }
}

/// Cancels the work when `object` is read.
struct Cancelling(Work);

impl Variables for Cancelling {
    fn get(&self, _name: &str, _budget: &mut Budget) -> Option<Result<Value, EvaluateError>> {
        self.0.cancel();
        Some(Ok(Value::list(vec![Value::Null; 100_000])))
    }
}

#[test]
fn cancelling_stops_a_running_loop() {
    let program = compile("object.all(x, true) || true", &environment()).unwrap();
    let work = Work::for_request();
    let mut budget = work.run(|| Budget::new(1_000_000));
    let error = program.evaluate(&Cancelling(work), &mut budget).unwrap_err();
    assert_eq!(error.to_string(), WorkError::Cancelled.to_string());
    assert!(budget.left() > 990_000, "{}", budget.left());
}
