//! Valid expressions of any depth: each is refused for its size, or has the right value.

use keelson_cel::{Budget, DEPTH_MAX, Environment, compile};
use keelson_testkit::nests::generate_on_stack;
use serde_json::json;

/// Each takes an integer and gives it back, by another recursive rule of the grammar.
const IDENTITIES: &[(&str, &str)] = &[
    ("(", ")"),
    ("-(-(", "))"),
    ("", " + 0"),
    ("0 + (", ")"),
    ("int(", ")"),
    ("dyn(", ")"),
    ("[", "][0]"),
    ("[0, 1][", "]"),
    ("{'a': ", "}.a"),
    ("{", ": 1}[1]"),
    ("(true ? ", " : 0)"),
    ("false ? 0 : ", ""),
    ("(!(0 == (", ")) ? 1 : 0)"),
    ("[1].map(x, ", ")[0]"),
    ("[", "].filter(x, true)[0]"),
    ("cel.bind(x, ", ", x + 0)"),
    ("optional.of(", ").value()"),
];
/// No identity is higher than five levels, so this many are within every limit.
const SHALLOW: usize = 10;
/// Half of that of a tokio worker, which leaves the other half to the caller even without optimization.
const STACK_BYTES: usize = 1 << 20;

#[test]
fn nested_expression_is_refused_or_evaluated() {
    let environment = Environment::default();
    generate_on_stack(STACK_BYTES, 150, |choices| {
        let depth = choices.depth(DEPTH_MAX);
        let text = choices.text(IDENTITIES, depth, "1");
        let Ok(program) = compile(&text, &environment) else {
            return assert!(depth > SHALLOW, "{text}");
        };
        let variables = Vec::new();
        match program.evaluate(&variables, &mut Budget::new(1_000_000)) {
            Ok(value) => assert_eq!(value.to_json(), Some(json!(1)), "{text}"),
            Err(error) => assert!(depth > SHALLOW, "{text}: {error}"),
        }
    });
}

#[test]
fn deepest_expressions_fit_the_stack() {
    let deepest = |(before, after): &(&str, &str), innermost: &str| {
        let nest = |depth: usize| format!("{}{innermost}{}", before.repeat(depth), after.repeat(depth));
        let depths = Vec::from_iter(1..=DEPTH_MAX);
        let depth = depths.partition_point(|depth| compile(&nest(*depth), &Environment::default()).is_ok());
        let program = compile(&nest(depth), &Environment::default()).unwrap();
        let value = program.evaluate(&Vec::new(), &mut Budget::new(1_000_000));
        assert_eq!(value.unwrap().to_json(), Some(json!(1)), "{before}{after}");
    };
    let chain = format!("[1]{}[0]", ".map(x, x)".repeat(120));
    let run = move || {
        for identity in IDENTITIES {
            deepest(identity, "1");
            deepest(identity, &chain);
        }
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run);
    thread.unwrap().join().unwrap();
}
