//! The type of a YAML 1.1 scalar: `yes` is a boolean, `0644` is octal, `2.0` is the integer 2.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::Error;
use super::events::Scalar;
use crate::go;

pub(super) fn resolve(Scalar { text, tag, plain }: Scalar) -> Result<Value, Error> {
    let Some(tag) = tag else {
        return if plain {
            resolve_plain(text)
        } else {
            Ok(text.into())
        };
    };
    match tag.strip_prefix("tag:yaml.org,2002:") {
        Some("binary") => match STANDARD.decode(text.replace(['\r', '\n'], "")) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into()),
            Err(_) => Err(Error::Content(
                "!!binary value contains invalid base64 data".into(),
            )),
        },
        Some(wanted @ ("null" | "bool" | "int" | "float")) => {
            let value = resolve_plain(text.clone())?;
            let found = match &value {
                Value::Null => "null",
                Value::Bool(_) => "bool",
                Value::Number(number) if number.is_f64() || wanted == "float" => "float",
                Value::Number(_) => "int",
                _ => "str",
            };
            if found != wanted {
                return Err(Error::Content(format!(
                    "cannot decode !!{found} `{text}` as a !!{wanted}"
                )));
            }
            Ok(value)
        }
        _ => Ok(text.into()),
    }
}

fn resolve_plain(text: String) -> Result<Value, Error> {
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" => Ok(Value::Null),
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Ok(true.into()),
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            Ok(false.into())
        }
        ".nan" | ".NaN" | ".NAN" => Err(Error::NotFinite("NaN")),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => Err(Error::NotFinite("+Inf")),
        "-.inf" | "-.Inf" | "-.INF" => Err(Error::NotFinite("-Inf")),
        other => Ok(number(other).unwrap_or_else(|| text.into())),
    }
}

fn number(text: &str) -> Option<Value> {
    let text = match text.as_bytes().first()? {
        b'0'..=b'9' | b'+' | b'-' => text.replace('_', "").to_ascii_lowercase(),
        b'.' => text.to_owned(),
        _ => return None,
    };
    integer(&text).or_else(|| text.parse().ok().and_then(go::number))
}

fn integer(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ if unsigned.starts_with('0') => (8, unsigned),
        _ => (10, unsigned),
    };
    let magnitude = u64::from_str_radix(digits, radix)
        .ok()
        .filter(|_| !digits.starts_with('+'))?;
    if text.starts_with('-') {
        0i64.checked_sub_unsigned(magnitude).map(Value::from)
    } else {
        Some(magnitude.into())
    }
}

/// The JSON key for a YAML key: `on` becomes `true`.
pub(super) fn key_text(key: Value) -> Result<String, Error> {
    match key {
        Value::String(text) => Ok(text),
        Value::Bool(_) | Value::Number(_) => Ok(key.to_string()),
        _ => Err(Error::Content(format!("invalid map key: {key}"))),
    }
}
