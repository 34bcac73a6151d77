//! Type conversions and `size`.

use keelson_machinery::time;

use super::{Cost, Row, arguments};
use crate::budget::{Budget, EvaluateError};
use crate::evaluate::no_overload;
use crate::timestamp::Time;
use crate::value::Value;

type Outcome = Result<Value, EvaluateError>;

pub(crate) const FUNCTIONS: &[Row] = &[
    ("size(string) int", Cost::Step, size),
    ("size(bytes) int", Cost::Step, size),
    ("size(list(A)) int", Cost::Step, size),
    ("size(map(A, B)) int", Cost::Step, size),
    (".size(string) int", Cost::Step, size),
    (".size(bytes) int", Cost::Step, size),
    (".size(list(A)) int", Cost::Step, size),
    (".size(map(A, B)) int", Cost::Step, size),
    ("type(A) type", Cost::Step, |args, _| {
        Ok(Value::Type(args[0].type_name().into()))
    }),
    ("dyn(A) dyn", Cost::Step, |args, _| Ok(args[0].clone())),
    ("bool(bool) bool", Cost::Step, to_bool),
    ("bool(string) bool", Cost::Parse, to_bool),
    ("int(number) int", Cost::Step, to_int),
    ("int(string) int", Cost::Parse, to_int),
    ("int(timestamp) int", Cost::Step, to_int),
    ("int(duration) int", Cost::Step, to_int),
    ("uint(number) uint", Cost::Step, to_uint),
    ("uint(string) uint", Cost::Parse, to_uint),
    ("double(number) double", Cost::Step, to_double),
    ("double(string) double", Cost::Parse, to_double),
    ("string(number) string", Cost::Step, to_string),
    ("string(bool) string", Cost::Step, to_string),
    ("string(string) string", Cost::Step, to_string),
    ("string(bytes) string", Cost::Step, to_string),
    ("string(timestamp) string", Cost::Step, to_string),
    ("string(duration) string", Cost::Step, to_string),
    ("string(net.IP) string", Cost::Step, to_string),
    ("string(net.CIDR) string", Cost::Step, to_string),
    ("bytes(string) bytes", Cost::Text, to_bytes),
    ("bytes(bytes) bytes", Cost::Step, to_bytes),
    ("timestamp(string) timestamp", Cost::Parse, to_timestamp),
    ("timestamp(int) timestamp", Cost::Step, to_timestamp),
    ("timestamp(timestamp) timestamp", Cost::Step, to_timestamp),
    ("duration(string) duration", Cost::Parse, to_duration),
    ("duration(int) duration", Cost::Step, to_duration),
    ("duration(duration) duration", Cost::Step, to_duration),
];

fn size(args: &[Value], budget: &mut Budget) -> Outcome {
    let size = match &args[0] {
        Value::Bytes(bytes) => bytes.len(),
        Value::List(items) | Value::Unordered(items, _) => items.len(),
        Value::Map(entries) => entries.len(),
        value => {
            let text = value.as_str().ok_or_else(no_overload)?;
            budget.skim(text.len())?;
            text.chars().count()
        }
    };
    Ok(Value::Int(size as i64))
}

fn conversion(value: &Value, to: &str) -> EvaluateError {
    EvaluateError::new(format!(
        "type conversion error from '{}' to '{to}'",
        value.type_name()
    ))
}

fn to_bool(args: &[Value], _: &mut Budget) -> Outcome {
    let value = match (&args[0], args[0].as_str()) {
        (Value::Bool(value), _) => *value,
        (_, Some("1" | "t" | "T" | "true" | "TRUE" | "True")) => true,
        (_, Some("0" | "f" | "F" | "false" | "FALSE" | "False")) => false,
        (other, _) => return Err(conversion(other, "bool")),
    };
    Ok(Value::Bool(value))
}

fn to_int(args: &[Value], _: &mut Budget) -> Outcome {
    let range = || EvaluateError::new("integer overflow");
    let value = match &args[0] {
        Value::Int(value) => *value,
        Value::Uint(value) => i64::try_from(*value).map_err(|_| range())?,
        Value::Double(value) if value.abs() < 9_223_372_036_854_775_807.0 => *value as i64,
        Value::Double(_) => return Err(range()),
        Value::Timestamp(_) | Value::Struct(_) => Time::of(&args[0]).ok_or_else(no_overload)?.at.seconds(),
        Value::Duration(nanos) => *nanos,
        other => {
            let parsed = other.as_str().and_then(|text| text.parse().ok());
            parsed.ok_or_else(|| conversion(other, "int"))?
        }
    };
    Ok(Value::Int(value))
}

fn to_uint(args: &[Value], _: &mut Budget) -> Outcome {
    let range = || EvaluateError::new("unsigned integer overflow");
    let value = match &args[0] {
        Value::Uint(value) => *value,
        Value::Int(value) => u64::try_from(*value).map_err(|_| range())?,
        Value::Double(value) if *value >= 0.0 && *value < 18_446_744_073_709_551_615.0 => *value as u64,
        Value::Double(_) => return Err(range()),
        other => {
            let parsed = other.as_str().and_then(|text| text.parse().ok());
            parsed.ok_or_else(|| conversion(other, "uint"))?
        }
    };
    Ok(Value::Uint(value))
}

fn to_double(args: &[Value], _: &mut Budget) -> Outcome {
    let value = match &args[0] {
        Value::Double(value) => *value,
        Value::Int(value) => *value as f64,
        Value::Uint(value) => *value as f64,
        other => {
            let parsed = other.as_str().and_then(|text| text.parse().ok());
            parsed.ok_or_else(|| conversion(other, "double"))?
        }
    };
    Ok(Value::Double(value))
}

/// The text a value converts to; `None` for what has none.
pub(crate) fn text(value: &Value) -> Option<String> {
    Some(match value {
        Value::Bool(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Uint(value) => value.to_string(),
        Value::Double(value) => number(*value),
        Value::Bytes(bytes) => String::from_utf8(bytes.to_vec()).ok()?,
        Value::Timestamp(_) | Value::Struct(_) => Time::of(value)?.to_string(),
        Value::Duration(nanos) => format!("{}s", *nanos as f64 / 1e9),
        Value::Ip(address) => address.to_string(),
        Value::Cidr(network) => network.to_string(),
        other => other.as_str()?.to_owned(),
    })
}

/// As Go writes numbers at their shortest.
fn number(value: f64) -> String {
    match value {
        _ if value.is_nan() => "NaN".to_owned(),
        _ if value.is_infinite() => if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned(),
        _ if value != 0.0 && !(1e-4..1e6).contains(&value.abs()) => {
            let text = format!("{value:e}");
            let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
            let (sign, power) = exponent
                .strip_prefix('-')
                .map_or(("+", exponent), |power| ("-", power));
            format!("{digits}e{sign}{power:0>2}")
        }
        _ => value.to_string(),
    }
}

fn to_string(args: &[Value], budget: &mut Budget) -> Outcome {
    arguments!(args, value);
    if let Value::String(_) = value {
        return Ok(value.clone());
    }
    if let Value::Bytes(bytes) = value {
        budget.traverse(bytes.len())?;
    }
    let text =
        text(value).ok_or_else(|| EvaluateError::new("invalid UTF-8 in bytes, cannot convert to string"))?;
    Ok(Value::string(text))
}

fn to_bytes(args: &[Value], _: &mut Budget) -> Outcome {
    match (&args[0], args[0].as_str()) {
        (_, Some(text)) => Ok(Value::Bytes(text.as_bytes().into())),
        (value, None) => Ok(value.clone()),
    }
}

fn to_timestamp(args: &[Value], _: &mut Budget) -> Outcome {
    let read = match &args[0] {
        Value::Timestamp(_) | Value::Struct(_) => return Ok(args[0].clone()),
        Value::Int(seconds) => Some(Time::from_seconds(*seconds)),
        other => other.as_str().and_then(Time::parse),
    };
    read.ok_or_else(|| conversion(&args[0], "google.protobuf.Timestamp"))?
        .checked()
}

fn to_duration(args: &[Value], _: &mut Budget) -> Outcome {
    let read = match &args[0] {
        Value::Duration(nanos) | Value::Int(nanos) => Some(*nanos),
        other => other.as_str().and_then(|text| time::parse_duration(text).ok()),
    };
    read.map(Value::Duration)
        .ok_or_else(|| conversion(&args[0], "google.protobuf.Duration"))
}
