//! The `format` function on strings, with the output of version 2 of CEL's string extension.

use keelson_machinery::go;

use super::{PARSE_BYTE_WORK, convert, lists, text};
use crate::budget::{Budget, EvaluateError};
use crate::timestamp::Time;
use crate::value::Value;

/// `%s`, `%d`, `%f`, `%e`, `%x`, `%X`, `%o`, `%b`, with `.2` for places; `%%`.
pub(super) fn format(args: &[Value], budget: &mut Budget) -> Result<Value, EvaluateError> {
    let mut values = lists::items(&args[1])?.iter();
    let mut out = String::new();
    let mut rest = text(&args[0])?;
    while let Some((plain, after)) = rest.split_once('%') {
        out.push_str(plain);
        if let Some(after) = after.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }
        let digits = after.strip_prefix('.').map_or(0, |places| {
            1 + places.len() - places.trim_start_matches(|c: char| c.is_ascii_digit()).len()
        });
        let places: usize = after[..digits].trim_start_matches('.').parse().unwrap_or(6);
        let verb = after[digits..].chars().next();
        let verb = verb.ok_or_else(|| EvaluateError::new("unexpected end of string"))?;
        let count = out.len();
        let value = values
            .next()
            .ok_or_else(|| EvaluateError::new("index out of range for format arguments"))?;
        out.push_str(&formatted(verb, places.min(PLACES_MAX), value, budget)?);
        budget.work((out.len() - count) * PARSE_BYTE_WORK)?;
        budget.reserve(out.len())?;
        rest = &after[digits + verb.len_utf8()..];
    }
    out.push_str(rest);
    Ok(Value::string(out))
}

/// Places a number is written with at most.
const PLACES_MAX: usize = 100;

fn not_formatted(value: &Value, verb: char) -> EvaluateError {
    EvaluateError::new(format!(
        "error during formatting: could not format {} with %{verb}",
        value.type_name()
    ))
}

fn formatted(verb: char, places: usize, value: &Value, budget: &mut Budget) -> Result<String, EvaluateError> {
    budget.reserve(2 * value.text_bytes())?;
    let refused = || not_formatted(value, verb);
    Ok(match (verb, value) {
        ('s', value) => shown(value, budget)?,
        ('d', Value::Int(_) | Value::Uint(_)) => convert::text(value).ok_or_else(refused)?,
        ('f' | 'e', Value::String(text)) if matches!(&**text, "NaN" | "Infinity" | "-Infinity") => formatted(
            verb,
            places,
            &Value::Double(text.parse().map_err(|_| refused())?),
            budget,
        )?,
        ('f', Value::Double(number)) => fixed_point(*number, places),
        ('f', Value::Int(number)) => fixed_point(*number as f64, places),
        ('e', Value::Double(number)) => format!("{:>places$}", scientific(*number)),
        ('X', value) => formatted('x', places, value, budget)?.to_ascii_uppercase(),
        ('x' | 'o' | 'b', Value::Int(number)) => {
            let sign = if *number < 0 { "-" } else { "" };
            sign.to_owned() + &formatted(verb, places, &Value::Uint(number.unsigned_abs()), budget)?
        }
        ('x', Value::Uint(number)) => format!("{number:x}"),
        ('o', Value::Uint(number)) => format!("{number:o}"),
        ('b', Value::Uint(number)) => format!("{number:b}"),
        ('b', Value::Bool(value)) => u8::from(*value).to_string(),
        ('x', Value::String(text)) => hex::encode(text.as_bytes()),
        ('x', Value::Bytes(bytes)) => hex::encode(bytes),
        _ => return Err(refused()),
    })
}

/// With commas between thousands.
fn fixed_point(number: f64, places: usize) -> String {
    if !number.is_finite() {
        return number.to_string().replace("inf", "∞");
    }
    // Adding zero removes the sign of a negative zero.
    let mut text = format!("{:.places$}", number + 0.0);
    let first_digit = usize::from(text.starts_with('-'));
    let point = text.find('.').unwrap_or(text.len());
    for at in (first_digit + 1..=point).rev().step_by(3).skip(1) {
        text.insert(at, ',');
    }
    text
}

/// As `1.500000×10⁰³`. Upstream always writes six places, and takes the precision of a clause as its width.
fn scientific(number: f64) -> String {
    const RAISED: [char; 10] = ['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'];
    let text = format!("{:.6e}", number + 0.0);
    let Some((mantissa, exponent)) = text.split_once('e') else {
        return fixed_point(number, 0);
    };
    let (sign, digits) = exponent
        .strip_prefix('-')
        .map_or(("", exponent), |digits| ("⁻", digits));
    let digits = format!("{digits:0>2}");
    let raised: String = digits
        .bytes()
        .map(|digit| RAISED[usize::from(digit - b'0')])
        .collect();
    format!("{mantissa}×10{sign}{raised}")
}

/// The output of `%s`. Each part is charged before it is written, because a small value can share another many times.
fn shown(value: &Value, budget: &mut Budget) -> Result<String, EvaluateError> {
    budget.steps(1)?;
    budget.hold_strings(2, value.text_bytes())?;
    Ok(match value {
        Value::Null => "null".to_owned(),
        Value::Type(name) => name.to_string(),
        Value::List(items) | Value::Unordered(items, _) => {
            let parts = items.iter().map(|item| literal(item, budget));
            format!("[{}]", parts.collect::<Result<Vec<_>, _>>()?.join(", "))
        }
        Value::Map(entries) => {
            let mut parts = Vec::new();
            for (key, value) in entries.iter() {
                parts.push((literal(&key.to_value(), budget)?, literal(value, budget)?));
            }
            parts.sort();
            let parts = Vec::from_iter(parts.into_iter().map(|(key, value)| key + ":" + &value));
            format!("{{{}}}", parts.join(", "))
        }
        Value::Quantity(quantity) => quantity.to_string(),
        other => convert::text(other).ok_or_else(|| not_formatted(other, 's'))?,
    })
}

/// A member of a list or map, written as a CEL literal.
fn literal(value: &Value, budget: &mut Budget) -> Result<String, EvaluateError> {
    let text = shown(value, budget)?;
    budget.traverse(text.len())?;
    // An escape has up to six bytes.
    budget.reserve(6 * value.text_bytes())?;
    Ok(match value {
        Value::String(_) => go::quote(&text),
        Value::Bytes(_) => format!("b{}", go::quote(&text)),
        Value::Duration(_) => format!("duration({text:?})"),
        _ if Time::of(value).is_some() => format!("timestamp({text:?})"),
        Value::Double(number) if number.is_finite() => format!("{number:.6}"),
        Value::Double(_) => go::quote(&text),
        _ => text,
    })
}
