//! JSON values to protobuf messages.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_machinery::time::WideTime;
use keelson_machinery::{Quantity, time};
use serde_json::{Map, Value};

use super::sparse::Writer;
use super::{Error, wire};
use crate::decode::DEPTH_MAX;
use crate::long_numbers::{self, RAW_EXTENSIONS};
use crate::types::{FieldDef, Shape, TypeDef, WireTarget};

static NULL: Value = Value::Null;

/// Appends the message of an object.
///
/// # Errors
/// A definition without protobuf form, or a value that does not fit its field.
pub(super) fn put(out: &mut Writer<'_>, value: &Value, def: &TypeDef) -> Result<(), Error> {
    let typed = |field: &FieldDef| matches!(&*field.name, "kind" | "apiVersion");
    if def.wire.is_empty() && !def.fields.iter().all(typed) {
        return Err(Error::NoForm(def.name.to_string()));
    }
    out.reserve(1024);
    // A level of a schema is up to three messages. The value is bounded already, and a list must not fail on it.
    put_object(out, value, def, 3 * DEPTH_MAX)
}

fn put_object(out: &mut Writer<'_>, value: &Value, def: &TypeDef, depth: usize) -> Result<(), Error> {
    let depth = depth.checked_sub(1).ok_or(Error::TooDeep(DEPTH_MAX))?;
    let empty = Map::new();
    let map = match value {
        Value::Object(map) => map,
        Value::Null => &empty,
        _ => return Err(Error::value(&def.name, "is not an object")),
    };
    for entry in &def.wire {
        match &entry.target {
            WireTarget::Inline(inlined) => {
                out.put_message(entry.number, |out| put_object(out, value, inlined, depth))?;
            }
            WireTarget::Field(index) => {
                let field = &def.fields[*index as usize];
                let value = map.get(&*field.name).unwrap_or(&NULL);
                put_field(out, entry.number, field, value, depth)?;
            }
        }
    }
    Ok(())
}

fn put_field(
    out: &mut Writer<'_>,
    number: u32,
    field: &FieldDef,
    value: &Value,
    depth: usize,
) -> Result<(), Error> {
    match (&field.shape, value) {
        // Absent: pointers, lists, maps and byte strings are left out, all else is written as zero.
        (_, Value::Null) if field.pointer => Ok(()),
        (Shape::List(_) | Shape::Map(_) | Shape::Bytes, Value::Null) => Ok(()),
        (Shape::List(item), Value::Array(items)) => items
            .iter()
            .try_for_each(|one| put_value(out, number, item, one, &field.name, depth)),
        (Shape::Map(item), Value::Object(entries)) => entries.iter().try_for_each(|(key, one)| {
            out.put_message(number, |out| {
                wire::put_bytes(out, 1, key.as_bytes());
                put_value(out, 2, item, one, &field.name, depth)
            })
        }),
        (shape, value) => put_value(out, number, shape, value, &field.name, depth),
    }
}

/// One value; null is the shape's zero.
fn put_value(
    out: &mut Writer<'_>,
    number: u32,
    shape: &Shape,
    value: &Value,
    field: &str,
    depth: usize,
) -> Result<(), Error> {
    let wrong = || Error::value(field, format_args!("{value} is not of type {}", shape.go_type()));
    match shape {
        Shape::String => {
            let text = if value.is_null() {
                ""
            } else {
                value.as_str().ok_or_else(wrong)?
            };
            wire::put_bytes(out, number, text.as_bytes());
        }
        Shape::Bool => {
            let set = !value.is_null() && value.as_bool().ok_or_else(wrong)?;
            wire::put_int(out, number, i64::from(set));
        }
        Shape::Int32 | Shape::Int64 => {
            let whole = if value.is_null() {
                0
            } else {
                value.as_i64().ok_or_else(wrong)?
            };
            wire::put_int(out, number, whole);
        }
        Shape::Double => {
            let float = if value.is_null() {
                0.0
            } else {
                value.as_f64().ok_or_else(wrong)?
            };
            wire::put_tag(out, number, wire::FIXED64);
            out.extend_from_slice(&float.to_le_bytes());
        }
        Shape::Bytes => {
            let text = if value.is_null() {
                ""
            } else {
                value.as_str().ok_or_else(wrong)?
            };
            let bytes = STANDARD
                .decode(text)
                .or_else(|_| STANDARD.decode(text.replace(['\r', '\n'], "")));
            wire::put_bytes(out, number, &bytes.map_err(|why| Error::value(field, why))?);
        }
        Shape::Object(def) => {
            return out.put_message(number, |out| put_object(out, value, def, depth));
        }
        _ => return out.put_message(number, |out| put_special(out, shape, value, field, depth)),
    }
    Ok(())
}

/// The forms whose message differs from what JSON shows.
fn put_special(
    out: &mut Writer<'_>,
    shape: &Shape,
    value: &Value,
    field: &str,
    depth: usize,
) -> Result<(), Error> {
    let wrong = || Error::value(field, format_args!("{value} is not of type {}", shape.go_type()));
    let depth = depth.checked_sub(1).ok_or(Error::TooDeep(DEPTH_MAX))?;
    match (shape, value) {
        (Shape::Quantity, Value::Null) => wire::put_bytes(out, 1, b"0"),
        (Shape::Quantity, Value::String(text)) => {
            let quantity = Quantity::parse(text.trim()).map_err(|why| Error::value(field, why))?;
            wire::put_bytes(out, 1, quantity.to_string().as_bytes());
        }
        (Shape::Quantity, Value::Number(number)) => wire::put_bytes(out, 1, number.to_string().as_bytes()),
        (Shape::Time | Shape::MicroTime | Shape::Any, Value::Null) => {}
        (Shape::Time | Shape::MicroTime, Value::String(text)) => {
            let at = WideTime::parse(text).or_else(|why| WideTime::parse_any_year(text).ok_or(why));
            put_time(out, shape, at.map_err(|why| Error::value(field, why))?);
        }
        (Shape::Duration, Value::Null) => wire::put_int(out, 1, 0),
        (Shape::Duration, Value::String(text)) => {
            wire::put_int(
                out,
                1,
                time::parse_duration(text).map_err(|why| Error::value(field, why))?,
            );
        }
        (Shape::IntOrString, Value::String(text)) => put_int_or_string(out, 1, 0, text),
        (Shape::IntOrString, Value::Null) => put_int_or_string(out, 0, 0, ""),
        (Shape::IntOrString, value) => put_int_or_string(out, 0, value.as_i64().ok_or_else(wrong)?, ""),
        (Shape::Strings, Value::Null) => {}
        (Shape::Strings, Value::Array(items)) => {
            items
                .iter()
                .try_for_each(|one| put_value(out, 1, &Shape::String, one, field, depth))?;
        }
        (Shape::Any, value) if RAW_EXTENSIONS.contains(&field) => {
            let mut text = Vec::new();
            long_numbers::write(&mut text, value);
            wire::put_bytes(out, 1, &text);
        }
        (Shape::Any, value) => out.put_json(1, value),
        _ => return put_schema(out, shape, value, field, depth),
    }
    Ok(())
}

/// apiextensions' unions.
fn put_schema(
    out: &mut Writer<'_>,
    shape: &Shape,
    value: &Value,
    field: &str,
    depth: usize,
) -> Result<(), Error> {
    let mut schema = |number: u32, def: &TypeDef, value: &Value| {
        out.put_message(number, |out| put_object(out, value, def, depth))
    };
    match (shape, value) {
        (Shape::SchemaOrArray(def) | Shape::SchemaOrStrings(def), Value::Object(_)) => schema(1, def, value),
        (Shape::SchemaOrArray(def), Value::Array(items)) => {
            items.iter().try_for_each(|one| schema(2, def, one))
        }
        (Shape::SchemaOrStrings(_), Value::Array(items)) => items
            .iter()
            .try_for_each(|one| put_value(out, 2, &Shape::String, one, field, depth)),
        (Shape::SchemaOrArray(_) | Shape::SchemaOrStrings(_), Value::Null) => Ok(()),
        (Shape::SchemaOrBool(def), Value::Object(_)) => {
            wire::put_int(out, 1, 1);
            out.put_message(2, |out| put_object(out, value, def, depth))
        }
        (Shape::SchemaOrBool(_), value) => {
            wire::put_int(out, 1, i64::from(value == &Value::Bool(true)));
            Ok(())
        }
        _ => Err(Error::value(
            field,
            format_args!("{value} is not of type {}", shape.go_type()),
        )),
    }
}

fn put_time(out: &mut Writer<'_>, shape: &Shape, at: WideTime) {
    let nanos = match shape {
        Shape::MicroTime => at.nanos() / 1000 * 1000,
        _ => 0,
    };
    wire::put_int(out, 1, at.seconds());
    wire::put_int(out, 2, i64::from(nanos));
}

fn put_int_or_string(out: &mut Writer<'_>, kind: i64, number: i64, text: &str) {
    wire::put_int(out, 1, kind);
    wire::put_int(out, 2, number);
    wire::put_bytes(out, 3, text.as_bytes());
}
