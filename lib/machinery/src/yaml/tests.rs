//! Tests of the YAML reader and writer.

use serde_json::json;

use super::*;

#[test]
fn reads_what_kubectl_reads() {
    for (text, expected) in [
        (
            "[yes, Off, 'no', yEs, ~]",
            json!([true, false, "no", "yEs", null]),
        ),
        (
            "[0644, 0x1F, -0b11, 1_000, 1e3, 2.0, 1.5, 089]",
            json!([420, 31, -3, 1000, 1000, 2, 1.5, 89]),
        ),
        (
            "[2001-01-01, 1:30, +inf, 1e999, !!str 1, !!binary aGk=]",
            json!(["2001-01-01", "1:30", "+inf", "1e999", "1", "hi"]),
        ),
        (
            "on: a\n0x10: b\n'off': c",
            json!({"true": "a", "16": "b", "off": "c"}),
        ),
        (
            "a: &x {k: v}\nb:\n  <<: *x\n  e: 1",
            json!({"a": {"k": "v"}, "b": {"k": "v", "e": 1}}),
        ),
        ("a: b\n---\n", json!({"a": "b"})),
        (
            "a:\n  b: \"one\n  two\"\n  c: [\n1,\n]",
            json!({"a": {"b": "one two", "c": [1]}}),
        ),
        ("\u{feff}a: |\r\n  b\r\nc: d\r\n", json!({"a": "b\n", "c": "d"})),
        (
            r#"{"a":"\ud83d\ude00","b":9007199254740993}"#,
            json!({"a": "😀", "b": 9_007_199_254_740_993_i64}),
        ),
        ("# nothing", Value::Null),
    ] {
        assert_eq!(document(text.as_bytes()), Ok(expected), "{text}");
    }
    let utf16: Vec<u8> = "\u{feff}a: é".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(document(&utf16), Ok(json!({"a": "é"})));
    assert_eq!(
        documents(b"---\n# none\n---\na: 1\n---\n---\nb: 2\n"),
        Ok(vec![json!({"a": 1}), json!({"b": 2})])
    );
}

#[test]
fn errors_have_upstream_texts() {
    for (text, expected) in [
        ("a: b: c", "yaml: mapping values are not allowed in this context"),
        ("x: 1\ny: 2\n- a", "yaml: line 2: did not find expected key"),
        (
            "a:\n\t- b",
            "yaml: line 2: found character that cannot start any token",
        ),
        ("a: *x", "yaml: unknown anchor 'x' referenced"),
        ("a: .inf", "json: unsupported value: +Inf"),
        ("a: !!int x", "yaml: cannot decode !!str `x` as a !!int"),
    ] {
        assert_eq!(to_value(text.as_bytes()).unwrap_err(), expected);
    }
}

#[test]
fn reports_duplicate_keys() {
    let text = b"\na: 1\nb:\n- c: 1\n  c: 2\na: [x]\n";
    assert_eq!(
        repeated_keys(text),
        [
            "line 5: key \"c\" already set in map",
            "line 6: key \"a\" already set in map"
        ]
    );
    let (value, duplicates) = to_value_noting_duplicates(text).unwrap();
    assert_eq!(value, json!({"a": ["x"], "b": [{"c": 2}]}));
    assert_eq!(
        duplicates,
        ["duplicate field \"b[0].c\"", "duplicate field \"a\""]
    );
}

#[test]
fn limits_aliases_and_depth() {
    let chain = |levels: usize, width: usize| {
        let level = |n: usize| {
            format!(
                "a{n}: &a{n} [{}]\n",
                vec![format!("*a{}", n - 1); width].join(",")
            )
        };
        format!("a0: &a0 x\n{}", (1..levels).map(level).collect::<String>())
    };
    for (text, expected) in [
        (chain(12, 9), "excessive aliasing"),
        (chain(200, 1), "max depth"),
        ("[".repeat(100_000), "max depth"),
    ] {
        assert!(to_value(text.as_bytes()).unwrap_err().contains(expected));
    }
}

#[test]
fn output_reads_back() {
    let strings = [
        "yes",
        "y",
        "1",
        "",
        "a: b",
        "- x",
        "line\nline\n",
        "0644",
        "089",
        "1_0",
        "1e3",
        "0x1f",
        "<<",
        ".5",
    ];
    for text in strings {
        let value = json!({"list": [text, null, 1, true, {}, []], text: text});
        assert_eq!(document(to_string(&value).as_bytes()), Ok(value));
    }
}

#[test]
fn typed_reading_is_lenient_and_names_the_field() {
    #[derive(Debug, Default, PartialEq, serde::Deserialize)]
    #[serde(default)]
    struct File {
        name: String,
        mode: u32,
        files: Vec<File>,
    }
    assert_eq!(from_str(""), Ok(File::default()));
    assert_eq!(
        from_str("name: 12\nmode: 0644\nfiles:\n"),
        Ok(File {
            name: "12".into(),
            mode: 420,
            files: Vec::new()
        })
    );
    let error = from_str::<File>("files: [{mode: x}]").unwrap_err();
    assert_eq!(
        error.to_string(),
        "files[0].mode: invalid type: string \"x\", expected u32"
    );
}

#[test]
fn writes_a_long_value_on_the_line_of_its_key() {
    let long = "QUJD".repeat(500);
    assert_eq!(to_string(&json!({"data": long})), format!("data: {long}\n"));
}

#[test]
fn duplicates_below_aliased_keys_have_short_paths() {
    let key = "k".repeat(1_000);
    let (open, close) = ("{*k : ".repeat(100), "}".repeat(100));
    let text = format!("a: &k {key}\nb: {open}{{{}}}{close}", "x: 1,".repeat(200));
    let (_, duplicates) = document_with_duplicates(text.as_bytes()).unwrap();
    assert_eq!(duplicates.len(), 100);
    let path = format!("b.{key}.{}...", &key[..21]);
    assert!(duplicates.iter().all(|one| one.path == path && one.key == "x"));
}

#[test]
fn merged_entries_count_as_nodes() {
    let entries: Vec<String> = (0..10_000).map(|key| format!("k{key}: 1")).collect();
    let (open, close) = ("{<<: ".repeat(100), "}".repeat(100));
    let read = document(format!("{open}{{{}}}{close}", entries.join(",")).as_bytes());
    let error = read.map(drop).unwrap_err();
    assert_eq!(error.to_string(), "yaml: document has more than 1000000 nodes");
}
