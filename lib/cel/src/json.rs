//! Conversion between CEL values and JSON.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
use keelson_machinery::time;
use serde_json::{Map, Value as Json};

use crate::timestamp::Time;
use crate::types::Type;
use crate::value::{Key, Value};

/// Parts and bytes of text that a value has as JSON at most, which is more than any request may bring: a small value may
/// hold another any number of times.
const JSON_SIZE_MAX: usize = 3 * 1024 * 1024;

/// Go ignores the unused bits of the last character.
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    PAD.with_decode_allow_trailing_bits(true),
);
/// Every whole number below it is exact as a double.
const WHOLE_DOUBLE_MAX: f64 = (1_u64 << 53) as f64;

/// Takes from what is left.
fn spend(left: &mut usize, size: usize) -> Option<()> {
    *left = left.checked_sub(size)?;
    Some(())
}

impl From<&Json> for Value {
    /// JSON as it is: times and quantities stay texts.
    fn from(json: &Json) -> Self {
        Self::typed(json, &Type::Dyn)
    }
}

impl Value {
    /// JSON read as a type: texts become times, durations and bytes where the type says so. A text that cannot be
    /// read fails the expressions that use it. A value of another type stays as it is.
    pub fn typed(json: &Json, shape: &Type) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(value) => Self::Bool(*value),
            Json::Number(number) => match (number.as_i64(), shape) {
                (Some(value), Type::Double) => Self::Double(value as f64),
                (Some(value), _) => Self::Int(value),
                (None, _) => Self::Double(number.as_f64().unwrap_or(f64::NAN)),
            },
            Json::String(text) => text_of(text, shape),
            Json::Array(items) => {
                let of = match shape {
                    Type::List(of) => &**of,
                    _ => &Type::Dyn,
                };
                Self::list(items.iter().map(|item| Self::typed(item, of)).collect())
            }
            Json::Object(fields) => {
                let of = |name: &str| match shape {
                    Type::Map(_, of) => &**of,
                    Type::Object(object) => object.fields.get(name).unwrap_or(&Type::Dyn),
                    _ => &Type::Dyn,
                };
                let entry = |(name, value): (&String, &Json)| {
                    (Key::String(name.as_str().into()), Self::typed(value, of(name)))
                };
                Self::Map(Arc::new(fields.iter().map(entry).collect::<BTreeMap<_, _>>()))
            }
        }
    }

    /// Converts to JSON. Returns `None` if the value has no JSON form or is too large.
    pub fn to_json(&self) -> Option<Json> {
        let mut left = JSON_SIZE_MAX;
        self.json_within(&mut left)
    }

    fn json_within(&self, left: &mut usize) -> Option<Json> {
        spend(left, 1 + self.as_str().map_or(0, str::len))?;
        if let Some(at) = Time::of(self) {
            return Some(at.in_utc().to_string().into());
        }
        Some(match self {
            Self::Null => Json::Null,
            Self::Bool(value) => (*value).into(),
            Self::Int(value) => (*value).into(),
            Self::Uint(value) => (*value).into(),
            // Go prints a whole number without a fraction, so it fits an integer field.
            Self::Double(value) if value.fract() == 0.0 && value.abs() < WHOLE_DOUBLE_MAX => {
                (*value as i64).into()
            }
            Self::Double(value) => serde_json::Number::from_f64(*value)?.into(),
            Self::Bytes(bytes) => {
                spend(left, bytes.len())?;
                STANDARD.encode(bytes).into()
            }
            Self::Duration(nanos) => time::format_duration(*nanos).into(),
            Self::List(items) | Self::Unordered(items, _) => {
                let items = items.iter().map(|item| item.json_within(left));
                Json::Array(items.collect::<Option<_>>()?)
            }
            Self::Map(entries) => {
                let entry = |(key, value): (&Key, &Value)| match key {
                    Key::String(name) => field(name, value, left),
                    _ => None,
                };
                Json::Object(entries.iter().map(entry).collect::<Option<Map<_, _>>>()?)
            }
            Self::Struct(object) => {
                let fields = object.fields.iter();
                let fields = fields.map(|(name, value)| field(name, value, left));
                Json::Object(fields.collect::<Option<Map<_, _>>>()?)
            }
            Self::Optional(Some(value)) => value.json_within(left)?,
            Self::Quantity(quantity) => quantity.to_string().into(),
            Self::Ip(address) => address.to_string().into(),
            Self::Cidr(network) => network.to_string().into(),
            _ => self.as_str()?.into(),
        })
    }
}

fn field(name: &str, value: &Value, left: &mut usize) -> Option<(String, Json)> {
    spend(left, name.len())?;
    Some((name.to_owned(), value.json_within(left)?))
}

fn text_of(text: &str, shape: &Type) -> Value {
    let (format, read) = match shape {
        Type::Timestamp => ("date-time", Time::parse(text).map(Time::into_value)),
        Type::Duration => ("duration", time::parse_duration(text).ok().map(Value::Duration)),
        Type::Bytes => (
            "byte",
            LENIENT.decode(text).ok().map(|bytes| Value::Bytes(bytes.into())),
        ),
        _ => return Value::string(text),
    };
    read.unwrap_or_else(|| Value::unreadable(format!("Invalid {format} formatted string {text}")))
}
