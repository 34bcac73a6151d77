//! Numbers in a `RawExtension` that have more digits than a `Value` can hold.
//!
//! Upstream keeps such a field as text. Here a long number is first read as the nearest float, like any other.
//! That float is then replaced by a marked string of the digits, which the encoders write as a number again.
//! The mark means nothing outside a `RawExtension`, and inside one a client that forges it only gets the number.

use std::borrow::Cow;

use serde_json::{Number, Value};

use crate::types::{FieldDef, Shape, TypeDef};
use crate::{decode, json};

/// A character that Unicode reserves for the internal use of programs.
const MARK: char = '\u{fdd0}';
/// No float needs more significant digits.
const FLOAT_DIGITS_MAX: usize = 17;
/// The stored kinds that have a `RawExtension`.
const KINDS: [&str; 4] = [
    "ControllerRevision",
    "DeviceClass",
    "ResourceClaim",
    "ResourceClaimTemplate",
];
/// The names of those fields.
pub(crate) const RAW_EXTENSIONS: [&str; 2] = ["data", "parameters"];

/// Parses a built-in object that names its kind, with its long numbers marked.
///
/// # Errors
/// The text is not JSON.
pub fn parse(text: &[u8]) -> serde_json::Result<Value> {
    let mut object: Value = serde_json::from_slice(text)?;
    if KINDS.iter().any(|kind| object["kind"] == *kind) {
        restore_raw(&mut object, text);
    }
    Ok(object)
}

/// Marks the long numbers of an object that was parsed from `text` and fits its definition.
pub fn restore(object: &mut Value, text: &[u8], def: &TypeDef) {
    if has_raw_extension(def) {
        restore_raw(object, text);
    }
}

pub(crate) fn restore_raw(value: &mut Value, text: &[u8]) {
    if let Some(exact) = parse_marking_all(text) {
        copy_digits(value, &exact);
    }
}

/// Gives an object the long numbers of an `exact` version of it, where it has them rounded.
pub fn keep(object: &mut Value, exact: &Value, def: &TypeDef) {
    if has_raw_extension(def) {
        copy_digits(object, exact);
    }
}

/// The patch of an object of `def` with its long numbers marked, if it has any. Its result needs [`round_all`].
pub fn marked_patch(text: &[u8], def: &TypeDef) -> Option<Value> {
    has_raw_extension(def).then(|| parse_marking_all(text))?
}

/// Replaces every marked number by its float, also outside a `RawExtension`.
pub fn round_all(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(round_all),
        Value::Object(fields) => fields.values_mut().for_each(round_all),
        _ => {
            if let Some((_, float)) = unmarked(value) {
                *value = float.into();
            }
        }
    }
}

/// The object with floats for its long numbers, for readers that do not know the mark.
pub fn rounded<'a>(object: &'a Value, def: Option<&TypeDef>) -> Cow<'a, Value> {
    let mut object = Cow::Borrowed(object);
    if let Some(def) = def.filter(|def| has_raw_extension(def)) {
        round_fields(object.to_mut(), def);
    }
    object
}

fn round_fields(value: &mut Value, def: &TypeDef) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| round_fields(item, def)),
        Value::Object(fields) => {
            for (name, value) in fields {
                let Some(field) = def.field(name) else { continue };
                if is_raw_extension(def, field) {
                    round_all(value);
                } else if let Some(below) = field.shape.object() {
                    round_fields(value, below);
                }
            }
        }
        _ => {}
    }
}

/// Appends the compact text of a `RawExtension`.
pub(crate) fn write(out: &mut Vec<u8>, value: &Value) {
    match (value, unmarked(value)) {
        (_, Some((digits, _))) => out.extend_from_slice(digits.as_bytes()),
        (Value::Array(items), _) => json::write_items(out, items, write),
        (Value::Object(fields), _) => json::write_map(out, fields, write),
        _ => json::write_untyped(out, value),
    }
}

pub(crate) fn is_raw_extension(def: &TypeDef, field: &FieldDef) -> bool {
    matches!(field.shape, Shape::Any) && RAW_EXTENSIONS.contains(&&*field.name) && is_built_in(def)
}

fn has_raw_extension(def: &TypeDef) -> bool {
    is_built_in(def) && KINDS.contains(&def.go_name())
}

/// Only built-in types have a protobuf form.
fn is_built_in(def: &TypeDef) -> bool {
    !def.wire.is_empty()
}

fn copy_digits(value: &mut Value, exact: &Value) {
    match value {
        Value::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                copy_digits(item, &exact[index]);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                copy_digits(field, &exact[name.as_str()]);
            }
        }
        Value::Number(number) if unmarked(exact).is_some_and(|(_, float)| float == *number) => {
            value.clone_from(exact);
        }
        _ => {}
    }
}

/// `None` if the text has no long number.
fn parse_marking_all(text: &[u8]) -> Option<Value> {
    let (mut marked, mut copied, mut at, mut in_string) = (Vec::new(), 0, 0, false);
    while let Some(&byte) = text.get(at) {
        let start = at;
        at += 1;
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => at += 1,
            b'-' | b'0'..=b'9' if !in_string => {
                at += text[at..].iter().take_while(|byte| is_in_numbers(**byte)).count();
                let digits = str::from_utf8(&text[start..at]).ok()?;
                if float_of_long(digits).is_some() {
                    marked.extend_from_slice(&text[copied..start]);
                    marked.extend_from_slice(format!("\"{MARK}{digits}\"").as_bytes());
                    copied = at;
                }
            }
            _ => {}
        }
    }
    if marked.is_empty() {
        return None;
    }
    marked.extend_from_slice(&text[copied..]);
    decode::untyped(&marked).ok()
}

/// The digits of a marked number, and its float.
fn unmarked(value: &Value) -> Option<(&str, Number)> {
    let digits = value.as_str()?.strip_prefix(MARK)?;
    Some((digits, float_of_long(digits)?))
}

/// The nearest float, if that would lose digits. What a client prints for a float is therefore never a long number.
fn float_of_long(digits: &str) -> Option<Number> {
    let mantissa = digits.split(['e', 'E']).next()?;
    let count = mantissa.bytes().filter(u8::is_ascii_digit).count();
    if count <= FLOAT_DIGITS_MAX || !digits.bytes().all(is_in_numbers) {
        return None;
    }
    let number: Number = digits.parse().ok()?;
    (number.is_f64() && json::to_vec_untyped(&number.clone().into()) != digits.as_bytes()).then_some(number)
}

fn is_in_numbers(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E')
}

#[cfg(test)]
mod tests {
    use keelson_machinery::GroupVersionKind;
    use serde_json::json;

    use super::*;
    use crate::decode::{Encoding, Strictness};
    use crate::{protobuf, types};

    /// The first two numbers have the same float.
    const DATA: &str = concat!(
        r#"{"a":[18446744073709551617,18446744073709551618,-1000000000000000000000000000000],"#,
        r#""b":0.1234567890123456789012,"c":"\"18446744073709551617"}"#
    );

    fn def() -> &'static TypeDef {
        types::of_kind(&GroupVersionKind::new("apps", "v1", "ControllerRevision")).unwrap()
    }

    fn text(data: &str) -> String {
        format!(
            r#"{{"kind":"ControllerRevision","apiVersion":"apps/v1","metadata":{{}},"data":{data},"revision":1}}"#
        )
    }

    fn decoded(bytes: &[u8], encoding: Encoding) -> Value {
        decode::body(bytes, encoding, def(), Strictness::Strict, None)
            .unwrap()
            .value
    }

    fn written(object: &Value) -> String {
        String::from_utf8(json::to_vec(object, def())).unwrap()
    }

    #[test]
    fn digits_survive_both_encodings() {
        let object = decoded(text(DATA).as_bytes(), Encoding::Json);
        assert_eq!(written(&object), text(DATA));
        assert_eq!(parse(text(DATA).as_bytes()).unwrap(), object);
        let framed = protobuf::encode(&object).unwrap();
        assert!(String::from_utf8_lossy(&framed).contains(DATA));
        assert_eq!(decoded(&framed, Encoding::Protobuf), object);
    }

    #[test]
    fn rounded_update_keeps_the_stored_digits() {
        let stored = parse(text(DATA).as_bytes()).unwrap();
        let floats = rounded(&stored, Some(def()));
        assert_eq!(floats["data"]["a"][0], 2_f64.powi(64));
        for sent in [floats.to_string(), written(&floats)] {
            let mut new = decoded(sent.as_bytes(), Encoding::Json);
            keep(&mut new, &stored, def());
            assert_eq!(new, stored, "{sent}");
        }
        let changed = text(r#"{"a":[18446744073709551616,1.5]}"#);
        let mut new = decoded(changed.as_bytes(), Encoding::Json);
        keep(&mut new, &stored, def());
        assert_eq!(written(&new), changed);
    }

    #[test]
    fn forged_mark_stays_a_string_unless_it_is_a_number_in_a_raw_extension() {
        let object = json!({"metadata": {"annotations": {"data": format!("{MARK}18446744073709551617")}},
            "data": [format!("{MARK}1844674407370955161700]"), format!("{MARK}1")]});
        assert_eq!(decode::untyped(written(&object).as_bytes()).unwrap(), object);
        assert_eq!(*rounded(&object, Some(def())), object);
    }
}
