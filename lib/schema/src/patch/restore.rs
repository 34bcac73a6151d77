//! Type errors in a strategic merge patch. Upstream finds them with another converter than for JSON, so the texts differ.

use serde_json::{Map, Value};

use crate::decode::bytes;
use crate::types::{Shape, TypeDef};

#[derive(Debug, thiserror::Error)]
pub(super) enum Mismatch {
    #[error("cannot restore struct from: {0}")]
    Struct(&'static str),
    #[error("cannot restore map from {0}")]
    Map(&'static str),
    #[error("cannot restore slice from {0}")]
    List(&'static str),
    #[error("cannot convert {0} to {1}")]
    Number(&'static str, String),
    #[error("unrecognized type: {0}")]
    Scalar(String),
    #[error("error decoding from json: {0}")]
    Bytes(#[from] bytes::InvalidBase64),
}

pub(super) fn check(patch: &Map<String, Value>, def: &TypeDef) -> Result<(), Mismatch> {
    patch.iter().try_for_each(|(name, value)| {
        def.field(name)
            .map_or(Ok(()), |field| check_value(value, &field.shape))
    })
}

fn check_value(value: &Value, shape: &Shape) -> Result<(), Mismatch> {
    let found = match value {
        Value::Null => return Ok(()),
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "slice",
        Value::Object(_) => "map",
    };
    match (shape, value) {
        (Shape::Object(def), Value::Object(fields)) => check(fields, def),
        (Shape::Map(item), Value::Object(entries)) => entries
            .iter()
            .filter(|(key, _)| !key.starts_with('$'))
            .try_for_each(|(_, value)| check_value(value, item)),
        (Shape::List(item), Value::Array(items)) => {
            items.iter().try_for_each(|value| check_value(value, item))
        }
        (Shape::Bytes, Value::String(text)) => Ok(bytes::canonicalize(&mut text.clone())?),
        (Shape::Object(_), _) => Err(Mismatch::Struct(found)),
        (Shape::Map(_), _) => Err(Mismatch::Map(found)),
        (Shape::List(_), _) => Err(Mismatch::List(found)),
        _ => match (shape, found) {
            (Shape::String, "string") | (Shape::Bool, "bool") | (Shape::Int32 | Shape::Int64, "int64") => {
                Ok(())
            }
            (Shape::String, "int64") | (Shape::Int32 | Shape::Int64, "float64") => {
                Err(Mismatch::Number(found, shape.go_type()))
            }
            (Shape::String | Shape::Bool | Shape::Int32 | Shape::Int64, _) => {
                Err(Mismatch::Scalar(shape.go_type()))
            }
            _ => Ok(()),
        },
    }
}
