//! Fits a value to its definition in place: checks types, drops unknown and empty fields, fills in what Go writes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_machinery::time::{TimeError, WideTime};
use keelson_machinery::{Quantity, excerpt, time};
use serde_json::{Map, Value};

use super::invalid::Allowed;
use super::{DEPTH_MAX, STRICT_ERRORS_MAX};
use crate::types::{FieldDef, Shape, TypeDef};

/// Go's clients work through every digit of a huge quantity, including those that its exponent stands for, and can hang on it.
const QUANTITY_DIGITS_MAX: usize = 1_024;

/// Fits `value`, adding the paths of unknown fields to `strict`.
///
/// # Errors
/// Go's text for the first value of a wrong type.
pub(super) fn fit(
    value: &mut Value,
    def: &TypeDef,
    mut allowed: Allowed<'_>,
    strict: &mut Vec<String>,
) -> Result<(), String> {
    // A stored custom resource has no invalid values: malformed metadata are dropped when it is read.
    let allows_some = def.custom.is_none() && !matches!(allowed, Allowed::None);
    let mut walk = Walk::new(strict, allows_some.then_some((&mut allowed, def)));
    if !value.is_object() {
        return Err(format!(
            "json: cannot unmarshal {} into Go value of type {}",
            go_kind(value),
            def.go_type()
        ));
    }
    let outcome = match &def.custom {
        Some(schema) => walk.prune(value, schema),
        None => walk.object(value, def),
    };
    let room = STRICT_ERRORS_MAX.saturating_sub(walk.strict.len());
    walk.strict.extend(walk.embedded.into_iter().take(room));
    outcome.map_err(Wrong::into_text)
}

/// Drops the fields of a custom resource that `schema` does not know. It stops at malformed metadata, which it leaves for
/// [`super::normalize`] to report.
pub fn prune(value: &mut Value, schema: &crate::structural::Structural) {
    _ = Walk::new(&mut Vec::new(), None).prune(value, schema);
}

/// Why a value does not fit.
pub(super) enum Wrong {
    /// A JSON type Go cannot put there, with the fields above it, innermost first.
    Type {
        found: String,
        wanted: String,
        owner: String,
        fields: Vec<String>,
    },
    /// The text of a type that reads itself (times, quantities).
    Own(String),
}

impl Wrong {
    fn of(found: &Value, wanted: &Shape) -> Self {
        Self::Type {
            found: go_kind(found),
            wanted: wanted.go_type(),
            owner: String::new(),
            fields: Vec::new(),
        }
    }

    fn within(mut self, def: &TypeDef, field: &str) -> Self {
        if let Self::Type { owner, fields, .. } = &mut self {
            if owner.is_empty() {
                def.go_name().clone_into(owner);
            }
            fields.push(field.to_owned());
        }
        self
    }

    pub(super) fn into_text(self) -> String {
        match self {
            Self::Own(text) => text,
            Self::Type {
                found,
                wanted,
                fields,
                ..
            } if fields.is_empty() => {
                format!("json: cannot unmarshal {found} into Go value of type {wanted}")
            }
            Self::Type {
                found,
                wanted,
                owner,
                mut fields,
            } => {
                fields.reverse();
                let path = fields.join(".");
                format!("json: cannot unmarshal {found} into Go struct field {owner}.{path} of type {wanted}")
            }
        }
    }
}

/// What Go calls the value in a type error.
pub(crate) fn go_kind(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(_) => "bool".to_owned(),

        Value::Number(_) => "number".to_owned(),
        Value::String(_) => "string".to_owned(),
        Value::Array(_) => "array".to_owned(),
        Value::Object(_) => "object".to_owned(),
    }
}

pub(super) struct Walk<'a, 'b> {
    pub(super) path: String,
    pub(super) strict: &'a mut Vec<String>,
    /// Unknown fields in the metadata of embedded resources, which are reported last.
    pub(super) embedded: Vec<String>,
    depth: usize,
    /// With the definition of the whole object.
    allowed: Option<(&'a mut Allowed<'b>, &'a TypeDef)>,
}

impl<'a, 'b> Walk<'a, 'b> {
    fn new(strict: &'a mut Vec<String>, allowed: Option<(&'a mut Allowed<'b>, &'a TypeDef)>) -> Self {
        Self {
            path: String::new(),
            strict,
            embedded: Vec::new(),
            depth: 0,
            allowed,
        }
    }

    fn object(&mut self, value: &mut Value, def: &TypeDef) -> Result<(), Wrong> {
        let Value::Object(map) = value else {
            let wanted = def.go_type();
            return Err(Wrong::Type {
                found: go_kind(value),
                wanted,
                owner: String::new(),
                fields: Vec::new(),
            });
        };
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(Wrong::Own("exceeded max depth".to_owned()));
        }
        let length = self.path.len();
        let mut wrong = None;
        map.retain(|name, value| {
            if wrong.is_some() {
                return true;
            }
            let Some(field) = def.field(name) else {
                if !def.preserve_unknown {
                    self.unknown(name);
                }
                return def.preserve_unknown;
            };
            if value.is_null() {
                return false;
            }
            if value.is_object() || value.is_array() || self.allowed.is_some() {
                self.push(name);
            }
            let outcome = self.shape(value, &field.shape);
            self.path.truncate(length);
            if let Err(why) = outcome {
                wrong = Some(why.within(def, name));
                return true;
            }
            // An update keeps these lists if they are absent, and clears them if they are empty.
            let asked = field.name == "managedFields" || field.name == "resourceClaimStatuses";
            field.pointer || keeps_empty(def, field) || asked || !is_empty(value, &field.shape)
        });
        self.depth -= 1;
        wrong.map_or(Ok(()), Err)?;
        fill(map, def);
        Ok(())
    }

    pub(super) fn push(&mut self, name: &str) {
        if !self.path.is_empty() {
            self.path.push('.');
        }
        self.path.push_str(name);
    }

    pub(super) fn push_index(&mut self, index: usize) {
        self.path.extend(["[", itoa::Buffer::new().format(index), "]"]);
    }

    pub(super) fn unknown(&mut self, name: &str) {
        if self.strict.len() < STRICT_ERRORS_MAX {
            let dot = if self.path.is_empty() { "" } else { "." };
            self.strict
                .push(excerpt::of(format_args!("{}{dot}{name}", self.path)));
        }
    }

    pub(super) fn shape(&mut self, value: &mut Value, shape: &Shape) -> Result<(), Wrong> {
        match (shape, &mut *value) {
            (Shape::Object(def), Value::Object(_)) => self.object(value, def),
            (Shape::List(item), Value::Array(items)) => self.items(items, item),
            (Shape::Map(item), Value::Object(entries)) => self.entries(entries, item),
            (Shape::Strings, Value::Array(items)) => self.items(items, &Shape::String),
            (Shape::Any, _) => Ok(()),
            (Shape::SchemaOrArray(schema), Value::Array(items)) => {
                self.items(items, &Shape::Object(schema.clone()))
            }
            (
                Shape::SchemaOrArray(schema) | Shape::SchemaOrBool(schema) | Shape::SchemaOrStrings(schema),
                Value::Object(_),
            ) => self.object(value, schema),
            (Shape::SchemaOrBool(_), Value::Bool(_)) => Ok(()),
            (Shape::SchemaOrStrings(_), Value::Array(items)) => self.items(items, &Shape::String),
            _ => scalar(value, shape).or_else(|wrong| {
                let allowed = self.allowed.as_mut();
                let is_kept =
                    allowed.is_some_and(|(allowed, def)| allowed.keeps(def, &self.path, value, shape));
                if is_kept { Ok(()) } else { Err(wrong) }
            }),
        }
    }

    fn items(&mut self, items: &mut [Value], shape: &Shape) -> Result<(), Wrong> {
        let length = self.path.len();
        for (index, item) in items.iter_mut().enumerate() {
            if matches!(shape, Shape::Object(_)) {
                self.push_index(index);
            }
            let outcome = self.element(item, shape);
            self.path.truncate(length);
            outcome?;
        }
        Ok(())
    }

    fn entries(&mut self, entries: &mut Map<String, Value>, shape: &Shape) -> Result<(), Wrong> {
        let length = self.path.len();
        for (key, item) in entries.iter_mut() {
            self.push(key);
            let outcome = self.element(item, shape);
            self.path.truncate(length);
            outcome?;
        }
        Ok(())
    }

    /// A null item is Go's zero value.
    fn element(&mut self, item: &mut Value, shape: &Shape) -> Result<(), Wrong> {
        if item.is_null() {
            *item = if matches!(shape, Shape::Bytes) {
                "".into()
            } else {
                zero(shape)
            };
            return Ok(());
        }
        self.shape(item, shape)
    }
}

/// A value without fields: checked, and made canonical where its type has a canonical form.
fn scalar(value: &mut Value, shape: &Shape) -> Result<(), Wrong> {
    match (shape, &mut *value) {
        (Shape::String, Value::String(_))
        | (Shape::Bool, Value::Bool(_))
        | (Shape::Double, Value::Number(_)) => Ok(()),
        (Shape::Int64, Value::Number(number)) if number.is_i64() => Ok(()),
        (Shape::Int32, Value::Number(number))
            if number.as_i64().is_some_and(|n| i32::try_from(n).is_ok()) =>
        {
            Ok(())
        }
        // serde_json reads `-0` as a float.
        (Shape::Int32 | Shape::Int64, Value::Number(number))
            if number.as_f64().is_some_and(is_minus_zero) =>
        {
            *value = 0.into();
            Ok(())
        }
        (Shape::Int32 | Shape::Int64, Value::Number(_)) => {
            let mut wrong = Wrong::of(value, shape);
            if let Wrong::Type { found, .. } = &mut wrong {
                *found = format!("number {value}");
            }
            Err(wrong)
        }
        (Shape::Bytes, Value::String(text)) => {
            super::bytes::canonicalize(text).map_err(|error| Wrong::Own(error.to_string()))
        }
        (Shape::Bytes, Value::Array(items)) => {
            let bytes: Option<Vec<u8>> = items.iter().map(|item| item.as_u64()?.try_into().ok()).collect();
            *value = STANDARD
                .encode(bytes.ok_or_else(|| Wrong::of(value, shape))?)
                .into();
            Ok(())
        }
        (Shape::Quantity | Shape::Time | Shape::MicroTime | Shape::Duration, Value::String(text)) => {
            *text = canonical_text(text, shape)?;
            Ok(())
        }
        (Shape::Quantity, _) => {
            *value = canonical_text(&value.to_string(), shape)?.into();
            Ok(())
        }
        (Shape::IntOrString, Value::String(_)) => Ok(()),
        (Shape::IntOrString, _) => scalar(value, &Shape::Int32),
        _ => Err(Wrong::of(value, shape)),
    }
}

fn is_minus_zero(float: f64) -> bool {
    float == 0.0 && float.is_sign_negative()
}

/// The stored form of a quantity, time or duration.
fn canonical_text(text: &str, shape: &Shape) -> Result<String, Wrong> {
    let time = |parsed: Result<WideTime, TimeError>| match parsed {
        Ok(time) if time.is_rfc3339() => Ok(time),
        Ok(_) => Err(format!(
            "parsing time {text:?}: year out of range; the limits are 0 and 9999 in UTC"
        )),
        Err(error) => Err(error.to_string()),
    };
    let canonical = match shape {
        Shape::Quantity => return canonical_quantity(text),
        Shape::Time => time(WideTime::parse(text)).map(WideTime::format),
        Shape::MicroTime => time(WideTime::parse_micro(text)).map(WideTime::format_micro),
        _ => time::parse_duration(text).map(time::format_duration),
    };
    canonical.map_err(Wrong::Own)
}

fn canonical_quantity(text: &str) -> Result<String, Wrong> {
    let stored = Quantity::stored_text(text.trim()).map_err(|error| Wrong::Own(error.to_string()))?;
    let exponent = stored
        .rsplit_once(['e', 'E'])
        .and_then(|(_, digits)| digits.parse().ok());
    if stored.len().saturating_add(exponent.unwrap_or(0)) > QUANTITY_DIGITS_MAX {
        return Err(Wrong::Own(format!(
            "quantities must have at most {QUANTITY_DIGITS_MAX} digits, counting the exponent"
        )));
    }
    Ok(stored)
}

/// What Go leaves out with `omitempty`; structs it never does.
pub(crate) fn is_empty(value: &Value, shape: &Shape) -> bool {
    match (shape, value) {
        (Shape::Object(_) | Shape::IntOrString | Shape::Quantity | Shape::Any, _) => false,
        (_, Value::Null) => true,
        (_, Value::Bool(value)) => !value,
        (_, Value::Number(number)) => number.as_f64() == Some(0.0),
        (_, Value::String(text)) => text.is_empty(),
        (_, Value::Array(items)) => items.is_empty(),
        (_, Value::Object(entries)) => entries.is_empty(),
    }
}

/// Adds the fields Go writes although nobody set them.
pub(crate) fn fill(map: &mut Map<String, Value>, def: &TypeDef) {
    for field in def.always_written() {
        if !map.contains_key(&*field.name) {
            let value = if field.pointer {
                Value::Null
            } else {
                zero(&field.shape)
            };
            map.insert(field.name.to_string(), value);
        }
    }
}

/// Go's zero value in JSON.
pub(crate) fn zero(shape: &Shape) -> Value {
    match shape {
        Shape::String => "".into(),
        Shape::Bool => false.into(),
        Shape::Int32 | Shape::Int64 | Shape::Double | Shape::IntOrString => 0.into(),
        Shape::Duration => "0s".into(),
        Shape::Quantity => "0".into(),
        Shape::Object(def) => {
            let mut map = Map::new();
            fill(&mut map, def);
            Value::Object(map)
        }
        _ => Value::Null,
    }
}

/// Whether an empty value stays as it is. Upstream stores objects as protobuf, from which an empty list returns as null.
fn keeps_empty(def: &TypeDef, field: &FieldDef) -> bool {
    let is_stored = || {
        def.name.starts_with("io.k8s.api.")
            && !def.name.starts_with("io.k8s.api.auth")
            && field.name != "items"
    };
    !(field.omitempty || matches!(field.shape, Shape::List(_)) && is_stored())
}
