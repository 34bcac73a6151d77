//! Texts that are nearly expressions: each is refused, or runs within its budget.

use keelson_cel::{Budget, Environment, Type, Value, compile, go_regex};
use keelson_testkit::mutations::feed;
use serde_json::json;

const ROUNDS: usize = 3_000;
const BUDGET_UNITS: u64 = 100_000;

const EXPRESSIONS: &[&str] = &[
    "object.spec.replicas > 1 && has(object.metadata.labels) ? 'a' : \"b\" + string(3u)",
    "object.spec.ports.all(p, p.port in [80, 443]) || object.spec.ports.exists_one(p, p.port == 80)",
    "{'a': [1, 2], 'b': [3]}.map(k, k.size() + 1).filter(x, x % 2 == 0)[0] + size(b'\\x00')",
    "object.?spec.?none.orValue('').matches('^[a-z]+(-[a-z]+)*$')",
    "quantity('1.5Gi').isGreaterThan(quantity('1G')) && url('https://a.b/c?d=e').getHost() == 'a.b'",
    "timestamp('2026-01-01T00:00:00Z') + duration('1h30m') < timestamp('2027-01-01T00:00:00Z')",
    "ip('10.0.0.1').isLoopback() || cidr('10.0.0.0/8').containsIP('10.1.2.3')",
    "[JSONPatch{op: 'add', path: '/a', value: Object{metadata: Object.metadata{labels: {'a': 'b'}}}}]",
    "'%s: %05.2f %x'.format([object.metadata.name, 1.5, 255]).replace('a', 'b').split(':')",
    "semver('1.2.3').isLessThan(semver('2.0.0')) && sets.contains([1, 2], [1])",
];

const PIECES: &[&str] = &[
    "(",
    ")",
    "[",
    "]",
    "{",
    "}",
    "?",
    ":",
    "!",
    "-",
    ".",
    ",",
    "'",
    "\"",
    "r'",
    "b'",
    "'''",
    "\\u",
    "\\",
    "0x",
    "1e999",
    "9223372036854775808",
    "-9223372036854775808",
    "u",
    " in ",
    " && ",
    " || ",
    "==",
    "/ 0",
    "% 0",
    ".map(x, ",
    ".all(x, ",
    ".matches('(a*)*$')",
    "[0]",
    ".?",
    "[?",
    "object",
    "null",
    "true",
    "é",
    "\0",
    "//",
    "\n",
    "format",
    "Object{",
    "size(",
];

fn environment() -> Environment {
    Environment::default().with("object", Type::Dyn).with_patches()
}

#[test]
fn any_text_is_refused_or_ends() {
    let environment = environment();
    let object = json!({"metadata": {"name": "a", "labels": {"a": "b"}},
        "spec": {"replicas": 3, "ports": [{"port": 80}]}});
    let variables = vec![("object", Value::from(&object))];
    let inputs: Vec<&[u8]> = EXPRESSIONS.iter().map(|text| text.as_bytes()).collect();
    feed(&inputs, PIECES, ROUNDS, |bytes| {
        let text = String::from_utf8_lossy(bytes);
        match compile(&text, &environment) {
            Ok(program) => {
                let value = program.evaluate(&variables, &mut Budget::new(BUDGET_UNITS));
                let _ = value.map(|value| value.to_json());
            }
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    });
}

#[test]
fn the_expressions_are_good_ones() {
    for text in EXPRESSIONS {
        let compiled = compile(text, &environment());
        assert!(compiled.is_ok(), "{text}: {}", compiled.unwrap_err());
    }
}

#[test]
fn any_pattern_is_refused_or_compiled() {
    let inputs: &[&[u8]] = &[b"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$", br"\p{Greek}+|(?i)a{2,5}\b"];
    let pieces = [
        "(", "[", "{1000}", "{9,}", "*", "+", "?", "\\", "(?P<a>", "|", "\\pL", "[^", "-",
    ];
    feed(inputs, &pieces, 300, |bytes| {
        drop(go_regex(&String::from_utf8_lossy(bytes)))
    });
}
