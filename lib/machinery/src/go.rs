//! Go's formatting of strings and numbers, which API messages reproduce.

use serde_json::{Number, Value};
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

/// `%q`.
pub fn quote(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for letter in text.chars() {
        match letter {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\x07' => out.push_str("\\a"),
            '\x08' => out.push_str("\\b"),
            '\x0b' => out.push_str("\\v"),
            '\x0c' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            control if control.is_control() && control.is_ascii() => {
                out.push_str(&format!("\\x{:02x}", u32::from(control)));
            }
            astral if astral > '\u{ffff}' && is_invisible(astral) => {
                out.push_str(&format!("\\U{:08x}", u32::from(astral)))
            }
            control if is_invisible(control) => out.push_str(&format!("\\u{:04x}", u32::from(control))),
            plain => out.push(plain),
        }
    }
    out.push('"');
    out
}

/// `json.Marshal`, which keeps HTML out of what it writes.
pub fn json(value: &Value) -> String {
    let text = value.to_string();
    if !text.contains(['<', '>', '&', '\u{2028}', '\u{2029}']) {
        return text;
    }
    // These characters occur only inside strings.
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                out.push_str(&format!("\\u{:04x}", u32::from(letter)));
            }
            plain => out.push(plain),
        }
    }
    out
}

/// A float after a round trip through Go's JSON: a whole number becomes an integer. `None` unless it is finite.
pub fn number(float: f64) -> Option<Value> {
    if float.fract() == 0.0 && float.abs() < i64::MAX as f64 {
        return Some((float as i64).into());
    }
    Number::from_f64(float).map(Value::Number)
}

/// The opposite of `unicode.IsPrint`, for characters outside ASCII.
fn is_invisible(letter: char) -> bool {
    !letter.is_ascii()
        && matches!(
            letter.general_category_group(),
            GeneralCategoryGroup::Separator | GeneralCategoryGroup::Other
        )
}

/// A value as `%v` prints it: `map[a:[1 2]]`.
pub fn plain(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", items.iter().map(plain).collect::<Vec<_>>().join(" ")),
        Value::Object(map) => {
            let pairs = map.iter().map(|(key, value)| format!("{key}:{}", plain(value)));
            format!("map[{}]", pairs.collect::<Vec<_>>().join(" "))
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quote_escapes_everything_unprintable() {
        assert_eq!(
            quote("\u{85}\u{a0}\u{2066}\u{e000}\u{e0001}"),
            r#""\u0085\u00a0\u2066\ue000\U000e0001""#
        );
        assert_eq!(quote("\u{301}é '\u{1f600}"), "\"\u{301}é '\u{1f600}\"");
    }
}
