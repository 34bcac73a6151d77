//! The corners of the selectors' grammars, and their printers against their parsers.

use serde_json::json;

use super::Selector;
use crate::fields;

/// Every text of up to `count` pieces.
fn texts(pieces: &[&str], count: usize) -> Vec<String> {
    (0..count).fold(vec![String::new()], |shorter, _| {
        let longer = shorter
            .iter()
            .flat_map(|start| pieces.iter().map(move |piece| format!("{start}{piece}")));
        longer.chain([String::new()]).collect()
    })
}

#[test]
fn empty_places_in_a_set_are_the_empty_value() {
    for (set, values) in [
        ("()", &[""][..]),
        ("( )", &[""]),
        ("(,)", &[""]),
        ("(,,)", &[""]),
        ("(,,,)", &[""]),
        ("(a,,)", &["", "a"]),
        ("(,,a)", &["", "a"]),
        ("(a,,,b)", &["", "a", "b"]),
        ("(a,b)", &["a", "b"]),
    ] {
        let selector = Selector::parse(&format!("tier notin {set}")).unwrap();
        assert_eq!(selector.requirements().unwrap()[0].values, values, "{set}");
    }
}

#[test]
fn nul_ends_a_word_or_else_the_text() {
    for (text, printed) in [
        ("a=b\0,c", "a=b,c"),
        ("a=\0b", "a=b"),
        ("a \0,c", "a"),
        ("\0a", ""),
    ] {
        assert_eq!(Selector::parse(text).unwrap().to_string(), printed, "{text:?}");
    }
}

#[test]
fn invalid_key_or_value_is_one_error() {
    let long = "-".repeat(64);
    for (text, start) in [
        (long.clone(), "<nil>: Invalid value"),
        (format!("a={long}"), "values[0][a]: Invalid value"),
        ("a in (b,-,-)".to_owned(), "values[0][a]: Invalid value"),
    ] {
        let error = Selector::parse(&text).unwrap_err();
        let is_named = error.starts_with(&format!("unable to parse requirement: {start}"));
        assert!(is_named && error.matches("Invalid value").count() == 1, "{error}");
    }
}

#[test]
fn label_selector_of_an_object_is_parsed_back() {
    for text in texts(&["a", "in", "notin", ","], 4) {
        let values = Vec::from_iter(text.split(','));
        let expression = |key, operator, values| json!({"key": key, "operator": operator, "values": values});
        for key in ["tier", "in", "notin", "example.com/a"] {
            let selector = json!({"matchLabels": {key: values[0]}, "matchExpressions": [
                expression(key, "In", &values[..]),
                expression("b", "NotIn", &values[1.min(values.len() - 1)..]),
                expression(key, "Exists", &[]),
                expression(key, "DoesNotExist", &[]),
            ]});
            let selector = Selector::from_label_selector(&selector).unwrap();
            assert_eq!(
                Selector::parse(&selector.to_string()).as_ref(),
                Ok(&selector),
                "{selector}"
            );
        }
    }
}

#[test]
fn parsed_label_selector_is_parsed_back() {
    let mut count = 0;
    for end in texts(&["1", "in", " ", ",", "(", ")", "=", "!", ">", "<"], 4) {
        for start in ["", "a", "a in (", "a notin (,"] {
            if let Ok(selector) = Selector::parse(&format!("{start}{end}")) {
                assert_eq!(
                    Selector::parse(&selector.to_string()),
                    Ok(selector),
                    "{start}{end}"
                );
                count += 1;
            }
        }
    }
    assert!(count > 1_000, "{count}");
}

#[test]
fn parsed_field_selector_is_parsed_back() {
    let mut count = 0;
    for text in texts(&["a", "é", ",", "=", "!", "\\"], 6) {
        if let Ok(selector) = fields::Selector::parse(&text) {
            assert_eq!(
                fields::Selector::parse(&selector.to_string()),
                Ok(selector),
                "{text}"
            );
            count += 1;
        }
    }
    assert!(count > 1_000, "{count}");
}

#[test]
fn term_without_field_and_value_selects_everything() {
    for text in ["=", "==", "!=", "=,"] {
        assert!(fields::Selector::parse(text).unwrap().is_empty(), "{text}");
    }
}
