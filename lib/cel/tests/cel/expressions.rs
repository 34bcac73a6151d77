//! The language and its library, as tables of expressions.

use std::sync::Arc;

use keelson_cel::{
    Authorize, Budget, DEPTH_MAX, EXPRESSION_LENGTH_MAX, Environment, EvaluateError, Program, Question, Type,
    Value, Variables, compile,
};
use serde_json::{Value as Json, json};

fn environment() -> Environment {
    let spec = Type::object(
        "Spec",
        [("foo-bar", Type::Int), ("names", Type::list(Type::String))],
    );
    Environment::default()
        .with("object", Type::Dyn)
        .with("self", spec)
        .with("variables.twice", Type::Int)
        .with(
            "authorizer",
            Type::Named("kubernetes.authorization.Authorizer".into()),
        )
        .with_patches()
}

struct Bob;

impl Authorize for Bob {
    fn authorize(&self, question: &Question) -> (bool, String) {
        (
            question.resource == "pods" && question.verb == "create",
            "because".to_owned(),
        )
    }
}

fn variables() -> Vec<(&'static str, Value)> {
    let object = json!({
        "metadata": {"name": "web", "labels": {"app": "web", "my-key": "x"}},
        "spec": {"replicas": 3, "ratio": 0.5, "ports": [{"port": 80}, {"port": 443}], "none": null},
    });
    vec![
        ("object", (&object).into()),
        ("self", (&json!({"foo-bar": 7, "names": ["b", "a"]})).into()),
        ("variables.twice", Value::Int(6)),
        ("authorizer", Value::authorizer(Arc::new(Bob))),
    ]
}

/// The value as JSON, or the error.
fn run(expression: &str) -> Result<Json, String> {
    let program = compile(expression, &environment()).map_err(|error| error.to_string())?;
    let value = program
        .evaluate(&variables(), &mut Budget::new(10_000_000))
        .map_err(|error| error.to_string())?;
    Ok(value
        .to_json()
        .unwrap_or_else(|| json!(format!("<{}>", value.type_name()))))
}

/// An expression and what it gives.
type Row = (&'static str, fn() -> Json);

/// Operators, literals, macros, optional values.
const LANGUAGE: &[Row] = &[
    ("1 + 2 * 3 - 4 / 2 % 3", || json!(5)),
    ("-2 + 0x10", || json!(14)),
    ("-9223372036854775808", || json!(i64::MIN)),
    ("2u + 3u == 5u && 1.5e1 == 15.0 && .5 < 1", || json!(true)),
    ("1 < 1.5 && 2u > 1 && dyn(1) == 1.0", || json!(true)),
    (r#"'a\'b' + "\x41\u00e9\n" + r'\d' + '''x"y'''"#, || {
        json!("a'bAé\n\\dx\"y")
    }),
    (
        "size(b'\\xff\\x00') == 2 && bytes('é').size() == 2 && 'é'.size() == 1",
        || json!(true),
    ),
    ("true ? 'yes' : 'no'", || json!("yes")),
    ("object.spec.nope == 1 || true", || json!(true)),
    ("object.spec.nope == 1 && false", || json!(false)),
    ("has(object.spec.replicas) && !has(object.spec.nope)", || {
        json!(true)
    }),
    ("object.spec.none == null", || json!(true)),
    (
        "object.metadata.labels['my-key'] + object.metadata['name']",
        || json!("xweb"),
    ),
    (
        "'app' in object.metadata.labels && 2 in [1, 2] && !(3 in [1, 2])",
        || json!(true),
    ),
    (
        "object.spec.ports.all(p, p.port > 79) && object.spec.ports.exists(p, p.port == 443)",
        || json!(true),
    ),
    ("object.spec.ports.exists_one(p, p.port > 100)", || json!(true)),
    ("object.spec.ports.filter(p, p.port > 100).map(p, p.port)", || {
        json!([443])
    }),
    ("[1, 2, 3].map(n, n > 1, n * n)", || json!([4, 9])),
    ("object.metadata.labels.all(k, k.size() > 2)", || json!(true)),
    ("{'a': 1}.transformMap(k, v, v + 1)", || json!({"a": 2})),
    ("['x'].transformMapEntry(i, v, {v: i})", || json!({"x": 0})),
    ("[5, 6].transformList(i, v, i + v)", || json!([5, 7])),
    ("[1, 2].exists(i, v, i == 1 && v == 2)", || json!(true)),
    ("'%s-%d %s'.format(['a', 1, ['b', 2]])", || {
        json!(r#"a-1 ["b", 2]"#)
    }),
    (
        "['bb', 'a'].sortBy(x, size(x)).first().orValue(object.absent)",
        || json!("a"),
    ),
    ("[[[1]], [[2, 3]]].flatten(2)", || json!([1, 2, 3])),
    (
        "has(object.spec.none.x) || object.spec.none.?x.hasValue()",
        || json!(false),
    ),
    ("cel.bind(x, object.spec.replicas, x * x)", || json!(9)),
    ("cel.bind(x, object.none, x == 1 || true)", || json!(true)),
    ("cel.bind(x, 1, cel.bind(y, x + 1, [5].map(x, x + y)))", || {
        json!([7])
    }),
    (
        "object.?spec.?nope.orValue(4) + object.?spec.?replicas.orValue(0)",
        || json!(7),
    ),
    (
        "object.?nope.hasValue() || object.metadata.labels[?'app'].hasValue()",
        || json!(true),
    ),
    ("[?optional.none(), ?optional.of(1)] == [1]", || json!(true)),
    ("{?'a': object.?nope, 'b': 2}", || json!({"b": 2})),
    ("optional.of(2).optMap(x, x + 1).value()", || json!(3)),
    (
        "type(object.spec.replicas) == int && type('') == string && type(1) != type(1u)",
        || json!(true),
    ),
    ("variables.twice", || json!(6)),
    ("self.foo__dash__bar", || json!(7)),
    (
        "Object{spec: Object.spec{replicas: 1, ?paused: optional.none()}}",
        || json!({"spec": {"replicas": 1}}),
    ),
    (
        "JSONPatch{op: 'add', path: '/a/' + jsonpatch.escapeKey('b/c'), value: 1}.path",
        || json!("/a/b~1c"),
    ),
    ("// a comment\n1", || json!(1)),
];

#[test]
fn the_language() {
    for (expression, wanted) in LANGUAGE {
        assert_eq!(run(expression), Ok(wanted()), "{expression}");
    }
}

/// Functions, library by library.
const LIBRARY: &[Row] = &[
    (
        "'hello'.startsWith('he') && 'hello'.endsWith('lo') && 'hello'.contains('ell')",
        || json!(true),
    ),
    (
        "'tacocat'.charAt(2) + 'Ab'.lowerAscii() + 'Ab'.upperAscii() + ' x '.trim()",
        || json!("cabABx"),
    ),
    (
        "['tacocat'.indexOf('c'), 'tacocat'.indexOf('c', 3), 'tacocat'.lastIndexOf('c'), 'a'.indexOf('b')]",
        || json!([2, 4, 4, -1]),
    ),
    (
        "'a-b-c'.replace('-', '+', 1) + 'a,b'.split(',').join('|') + 'tacocat'.substring(0, 4)",
        || json!("a+b-ca|btaco"),
    ),
    (
        "'%s has %d of %.1f (%s) %x%%'.format([dyn('x'), 3, 1.25, [1, 2], 255])",
        || json!("x has 3 of 1.2 ([1, 2]) ff%"),
    ),
    (
        "'abc 123'.find('[0-9]+') + 'a1b2'.findAll('[0-9]').join() + string('v1'.matches('^v[0-9]$'))",
        || json!("12312true"),
    ),
    (
        "[1, 2, 2].isSorted() && [3, 1].sum() == 4 && [3, 1].min() == 1 && ['a', 'b'].max() == 'b'",
        || json!(true),
    ),
    ("[4, 5, 4].indexOf(4) + [4, 5, 4].lastIndexOf(4)", || json!(2)),
    (
        "sets.contains([1, 2], [2]) && sets.equivalent([1, 1], [1]) && !sets.intersects([1], [2])",
        || json!(true),
    ),
    (
        "quantity('1Gi').isGreaterThan(quantity('500Mi')) && quantity('50k').add(quantity('20k')).asInteger() == 70000",
        || json!(true),
    ),
    ("isQuantity('1x') || quantity('500m').isInteger()", || {
        json!(false)
    }),
    (
        "ip('127.0.0.1').isLoopback() && ip('::1').family() == 6 && !isIP('1.2.3') && isIP('10.0.0.1')",
        || json!(true),
    ),
    (
        "cidr('10.0.0.0/8').containsIP('10.1.2.3') && !cidr('10.0.0.0/8').containsCIDR(cidr('11.0.0.0/16'))",
        || json!(true),
    ),
    (
        "string(cidr('10.1.2.3/8').masked()) + string(cidr('10.1.2.3/8').ip())",
        || json!("10.0.0.0/810.1.2.3"),
    ),
    (
        "url('https://u@h.com:80/a%20b?k=v&k=w').getHostname() + url('https://h.com:80/a%20b').getEscapedPath()",
        || json!("h.com/a%20b"),
    ),
    (
        "url('https://h.com/?k=v&k=w').getQuery()",
        || json!({"k": ["v", "w"]}),
    ),
    (
        "isURL('/path') && !isURL('a b') && url('https://[::1]:8/').getPort() == '8'",
        || json!(true),
    ),
    (
        "semver('1.2.3').isLessThan(semver('v1.3', true)) && semver('1.2.3').minor() == 2 && !isSemver('1.2')",
        || json!(true),
    ),
    (
        "format.dns1123Label().validate('my_name').hasValue() && \
         !format.named('uuid').value().validate('123e4567-e89b-12d3-a456-426614174000').hasValue()",
        || json!(true),
    ),
    (
        "timestamp('2026-01-31T23:00:00Z').getMonth() + timestamp('2026-01-31T23:00:00Z').getDate('+02:00')",
        || json!(1),
    ),
    (
        "timestamp('2026-01-01T00:00:00Z') + duration('90m') == timestamp('2026-01-01T01:30:00Z')",
        || json!(true),
    ),
    ("duration('90m').getHours() + duration('1h').getMinutes()", || {
        json!(61)
    }),
    (
        "int('7') + int(1.9) + int(2u) + int(timestamp('1970-01-01T00:00:05Z'))",
        || json!(15),
    ),
    (
        "string(1.0) + string(true) + string(duration('1500ms')) + string(b'x')",
        || json!("1true1.5sx"),
    ),
    (
        "authorizer.group('').resource('pods').namespace('x').check('create').allowed()",
        || json!(true),
    ),
    (
        "authorizer.group('').resource('pods').check('delete').allowed()",
        || json!(false),
    ),
];

#[test]
fn the_library() {
    for (expression, wanted) in LIBRARY {
        assert_eq!(run(expression), Ok(wanted()), "{expression}");
    }
}

#[test]
fn failures_are_upstreams() {
    for (expression, wanted) in [
        ("object.spec.nope", "no such key: nope"),
        ("object.spec.ports[2]", "index out of bounds: 2"),
        ("1 / (object.spec.replicas - 3)", "division by zero"),
        ("9223372036854775807 + object.spec.replicas", "integer overflow"),
        ("object.metadata.name + object.spec.replicas", "no such overload"),
        ("object.metadata.name.x", "no such key: x"),
        ("optional.none().value()", "optional.none() dereference"),
        ("object.nope == 1 || false", "no such key: nope"),
    ] {
        assert_eq!(run(expression), Err(wanted.to_owned()), "{expression}");
    }
}

#[test]
fn mistakes_are_shown_where_they_are() {
    for (expression, wanted) in [
        (
            "bad.x == 1",
            "ERROR: <input>:1:1: undeclared reference to 'bad' (in container '')\n | bad.x == 1\n | ^",
        ),
        (
            "self.nope",
            "ERROR: <input>:1:5: undefined field 'nope'\n | self.nope\n | ....^",
        ),
        (
            "1 == 'a'",
            "ERROR: <input>:1:3: found no matching overload for '_==_' applied to '(int, string)'\n | 1 == 'a'\n | ..^",
        ),
        (
            "true &&\n'a'.size(1)",
            "ERROR: <input>:2:9: found no matching overload for 'size' applied to 'string.(int)'\n | \
             'a'.size(1)\n | ........^",
        ),
        (
            "nofun(1)",
            "ERROR: <input>:1:6: undeclared reference to 'nofun' (in container '')\n | nofun(1)\n | .....^",
        ),
        (
            "[1, 'a']",
            "ERROR: <input>:1:5: expected type 'int' but found 'string'\n | [1, 'a']\n | ....^",
        ),
        (
            "'a'.matches('(')",
            "ERROR: <input>:1:13: invalid matches argument\n | 'a'.matches('(')\n | ............^",
        ),
    ] {
        assert_eq!(run(expression), Err(wanted.to_owned()), "{expression}");
    }
    let unfinished = run("object.spec ==").unwrap_err();
    let wanted = "ERROR: <input>:1:15: Syntax error: mismatched input '<EOF>' expecting {'[', '{',";
    assert!(unfinished.starts_with(wanted), "{unfinished}");
    for wrong in [
        "1 +* 2",
        "'open",
        "has(1)",
        "a.all(1, true)",
        "for",
        "99999999999999999999",
        "#",
        "(1",
        "1 2",
    ] {
        assert!(run(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn types_are_known_as_far_as_they_can_be() {
    for (expression, wanted) in [
        ("object.spec", "dyn"),
        ("self.names.map(n, n.size())", "list(int)"),
        ("{'a': [1u]}", "map(string, list(uint))"),
        ("object.?x", "optional_type(dyn)"),
        ("Object.spec{}", "Object.spec"),
        ("object.a == 1", "bool"),
        ("object.a ? [] : [[1]]", "list(list(int))"),
        ("[] + ['a']", "list(string)"),
        ("[].map(n, n.x)", "list(dyn)"),
    ] {
        let program = compile(expression, &environment()).unwrap();
        assert_eq!(program.output().to_string(), wanted, "{expression}");
    }
}

/// With `a` a list that holds another twice, and that another, forty times over: small in memory, not in writing.
fn doubled_often(innermost: &str) -> String {
    let bind = |within: String, _| format!("cel.bind(a, [a, a], {within})");
    let bound = (0..40).fold(innermost.to_owned(), bind);
    format!("cel.bind(a, 'x', {bound})")
}

#[test]
fn cost_limits_end_an_evaluation() {
    let many = format!("[{}]", vec!["0"; 200].join(", "));
    let nested = format!("{many}.all(a, {many}.all(b, {many}.all(c, {many}.all(d, a + b + c + d == 0))))");
    let sorted = format!("({many} + {many} + {many} + {many}).sort() == []");
    for expression in [nested, sorted] {
        assert_eq!(run(&expression), Err(EvaluateError::CostLimit.to_string()));
    }
    assert_eq!(
        run(&doubled_often("a")),
        Ok(json!("<list>")),
        "no JSON of that size"
    );
    let program = compile("object.spec.replicas == 3", &environment()).unwrap();
    let mut budget = Budget::new(10);
    let mut runs = 0;
    let error = loop {
        match program.evaluate(&variables(), &mut budget) {
            Ok(_) => runs += 1,
            Err(error) => break error,
        }
    };
    assert_eq!((runs, error), (2, EvaluateError::OutOfBudget));
}

/// Test threads have the stack that the server's have.
#[test]
fn deep_expressions_are_refused_or_run() {
    let sum = |terms: usize| vec!["1"; terms].join(" + ");
    assert_eq!(run(&sum(DEPTH_MAX + 1)), Ok(json!(DEPTH_MAX + 1)));
    assert!(run(&sum(DEPTH_MAX + 2)).is_err());
    assert_eq!(run(&("false ? 0 : ".repeat(200) + "1")), Ok(json!(1)));
    for (start, link) in [
        ("[1]", ".map(x, x)"),
        ("object.?a", ".optMap(x, x)"),
        ("object.?a", ".b"),
        ("'a'", ".trim()"),
    ] {
        assert!(
            run(&format!("{start}{}", link.repeat(DEPTH_MAX - 2))).is_ok(),
            "{link}"
        );
    }
    let brackets = |depth: usize| format!("{}1{}", "[".repeat(depth), "]".repeat(depth));
    assert!(run(&brackets(60)).is_ok());
    for deep in [
        brackets(100_000),
        "!".repeat(90_000),
        "-".repeat(90_000),
        "(".repeat(90_000),
    ] {
        assert!(run(&deep).is_err());
    }
    assert!(run(&" ".repeat(EXPRESSION_LENGTH_MAX + 1)).is_err());
    let joined = vec!["true"; 10_000].join(" && ");
    assert_eq!(run(&joined), Ok(json!(true)));
}

/// A variable that needs another, and that another, as those of a policy may.
struct Chain(Program);

impl Variables for Chain {
    fn get(&self, _name: &str, budget: &mut Budget) -> Option<Result<Value, EvaluateError>> {
        Some(self.0.evaluate(self, budget))
    }
}

#[test]
fn variables_within_variables_end() {
    let chain = Chain(compile("object + 1", &environment()).unwrap());
    let mut budget = Budget::new(10_000_000);
    let error = chain.0.evaluate(&chain, &mut budget).unwrap_err();
    assert!(error.to_string().contains("recursion limit"), "{error}");
}
