//! Runtime values. Large values are shared, so cloning is cheap.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use jiff::Timestamp;
use keelson_machinery::Quantity;
use regex::Regex;

use crate::budget::{Budget, EvaluateError};
use crate::functions::authorizer::Request;
use crate::functions::format::Format;
use crate::functions::url::Url;
use crate::timestamp::Time;

/// The memory of one entry of a map or struct, in a tree whose nodes may be half empty.
pub(crate) const ENTRY_BYTES: usize = 2 * size_of::<(Key, Value)>();
/// The name of the struct that stands for an input which could not be read. No expression can write it.
const UNREADABLE: &str = "@unreadable";

/// A value.
#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Arc<str>),
    Bytes(Arc<[u8]>),
    /// Nanoseconds.
    Duration(i64),
    /// A time in UTC. One with an offset, or after 30 December 9999, is a `Struct` named `google.protobuf.Timestamp`.
    Timestamp(Timestamp),
    List(Arc<Vec<Value>>),
    Map(Arc<BTreeMap<Key, Value>>),
    /// The type a value has, by its name.
    Type(Arc<str>),
    Optional(Option<Arc<Value>>),
    /// `Object{...}` and `JSONPatch{...}` of mutating policies.
    Struct(Arc<Struct>),
    Quantity(Quantity),
    Ip(IpAddr),
    Cidr(IpNet),
    Url(Arc<Url>),
    Semver(Arc<semver::Version>),
    Format(&'static Format),
    /// The authorizer, or a question to it that is being put together.
    Authorizer(Arc<Request>),
    /// Acts as the string of its source. Evaluation does not produce it.
    Pattern(Arc<Regex>),
    /// A list of type `map` with its key fields, or of type `set` with none. Equality ignores its order.
    Unordered(Arc<Vec<Value>>, Arc<[String]>),
}

/// A struct that was written out.
#[derive(Clone, Debug)]
pub struct Struct {
    /// `JSONPatch`, `Object`, `Object.spec`, ...
    pub name: Arc<str>,
    pub fields: BTreeMap<Arc<str>, Value>,
}

/// A map key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Bool(bool),
    /// Also unsigned numbers that fit: `1` and `1u` are one key.
    Int(i64),
    /// Those above.
    Uint(u64),
    String(Arc<str>),
}

impl Key {
    /// The key a value is; `None` for what cannot be one.
    pub fn of(value: &Value) -> Option<Self> {
        Some(match value {
            Value::Bool(value) => Self::Bool(*value),
            Value::Int(value) => Self::Int(*value),
            Value::Uint(value) => i64::try_from(*value).map_or(Self::Uint(*value), Self::Int),
            Value::Double(value) if value.fract() == 0.0 && value.abs() < 9.0e15 => Self::Int(*value as i64),
            Value::String(text) => Self::String(text.clone()),
            _ => Self::String(value.as_str()?.into()),
        })
    }

    /// The bytes that a comparison may read.
    pub(crate) fn bytes(&self) -> usize {
        if let Self::String(text) = self {
            text.len()
        } else {
            0
        }
    }

    pub fn to_value(&self) -> Value {
        match self {
            Self::Bool(value) => Value::Bool(*value),
            Self::Int(value) => Value::Int(*value),
            Self::Uint(value) => Value::Uint(*value),
            Self::String(value) => Value::String(value.clone()),
        }
    }
}

impl Value {
    pub fn string(text: impl Into<Arc<str>>) -> Self {
        Self::String(text.into())
    }

    pub fn list(items: Vec<Value>) -> Self {
        Self::List(Arc::new(items))
    }

    pub(crate) fn some(value: Value) -> Self {
        Self::Optional(Some(Arc::new(value)))
    }

    /// An input that does not have its declared format. It fails only the expressions that use it.
    pub(crate) fn unreadable(message: String) -> Self {
        Self::Struct(Arc::new(Struct {
            name: UNREADABLE.into(),
            fields: [("message".into(), Self::string(message))].into(),
        }))
    }

    /// The value, or the error that it stands for.
    pub(crate) fn readable(self) -> Result<Self, EvaluateError> {
        match &self {
            Self::Struct(object) if &*object.name == UNREADABLE => Err(EvaluateError::new(
                object
                    .fields
                    .values()
                    .filter_map(Self::as_str)
                    .collect::<String>(),
            )),
            _ => Ok(self),
        }
    }

    /// The bytes of text in a value that is not a collection.
    pub(crate) fn text_bytes(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Url(url) => url.bytes(),
            Self::Semver(version) => version.pre.len() + version.build.len(),
            Self::Authorizer(request) => request.bytes(),
            other => other.as_str().map_or(0, str::len),
        }
    }

    /// The memory that dropping this value would free, without that of its members.
    pub(crate) fn own_bytes(&self) -> usize {
        match self {
            Self::String(text) if Arc::strong_count(text) > 1 => 0,
            Self::Bytes(bytes) if Arc::strong_count(bytes) > 1 => 0,
            Self::List(items) | Self::Unordered(items, _) if Arc::strong_count(items) == 1 => {
                items.len() * size_of::<Self>()
            }
            Self::Map(entries) if Arc::strong_count(entries) == 1 => entries.len() * ENTRY_BYTES,
            other => other.text_bytes(),
        }
    }

    /// Whether the value can keep other values alive.
    pub(crate) fn has_members(&self) -> bool {
        matches!(
            self,
            Self::List(_) | Self::Unordered(..) | Self::Map(_) | Self::Struct(_) | Self::Optional(Some(_))
        )
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            Self::Pattern(regex) => Some(regex.as_str()),
            _ => None,
        }
    }

    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(*value),
            _ => None,
        }
    }

    /// The name of its type, as `type()` shows it.
    pub fn type_name(&self) -> &str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) | Self::Pattern(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::List(_) | Self::Unordered(..) => "list",
            Self::Map(_) => "map",
            Self::Type(_) => "type",
            Self::Optional(_) => "optional_type",
            Self::Struct(object) => &object.name,
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Ip(_) => "net.IP",
            Self::Cidr(_) => "net.CIDR",
            Self::Url(_) => "kubernetes.URL",
            Self::Semver(_) => "kubernetes.Semver",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Authorizer(request) => request.type_name(),
        }
    }

    /// Whether the value is the zero of its type.
    pub(crate) fn is_zero(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Bool(value) => !value,
            Self::Int(value) | Self::Duration(value) => *value == 0,
            Self::Uint(value) => *value == 0,
            Self::Double(value) => *value == 0.0,
            Self::Bytes(value) => value.is_empty(),
            Self::List(value) | Self::Unordered(value, _) => value.is_empty(),
            Self::Map(value) => value.is_empty(),
            Self::Timestamp(_) | Self::Struct(_) => Time::of(self).is_some_and(Time::is_zero),
            _ => self.as_str() == Some(""),
        }
    }
}

/// Whether two values are equal. Every part that is compared is charged.
pub(crate) fn equal(a: &Value, b: &Value, budget: &mut Budget) -> Result<bool, EvaluateError> {
    budget.visit()?;
    budget.skim(a.text_bytes().min(b.text_bytes()))?;
    if let (Some(a), Some(b)) = (Time::of(a), Time::of(b)) {
        return Ok(a.at == b.at);
    }
    Ok(match (a, b) {
        (Value::Null, Value::Null) => true,
        (Value::Bool(a), Value::Bool(b)) => a == b,
        (
            Value::Int(_) | Value::Uint(_) | Value::Double(_),
            Value::Int(_) | Value::Uint(_) | Value::Double(_),
        ) => compare(a, b) == Some(Ordering::Equal),
        (Value::Bytes(a), Value::Bytes(b)) => a == b,
        (Value::Duration(a), Value::Duration(b)) => a == b,
        (Value::List(a), Value::List(b) | Value::Unordered(b, _)) => equal_in_order(a, b, budget)?,
        (Value::Unordered(a, keys), Value::List(b) | Value::Unordered(b, _)) => {
            equal_in_order(a, b, budget)? || crate::unordered::equal(a, b, keys, budget)?
        }
        (Value::Map(a), Value::Map(b)) => {
            if a.len() != b.len() {
                return Ok(false);
            }
            for ((a_key, a), (b_key, b)) in a.iter().zip(b.iter()) {
                budget.skim(a_key.bytes())?;
                if a_key != b_key || !equal(a, b, budget)? {
                    return Ok(false);
                }
            }
            true
        }
        (Value::Type(a), Value::Type(b)) => a == b,
        (Value::Optional(a), Value::Optional(b)) => match (a, b) {
            (Some(a), Some(b)) => equal(a, b, budget)?,
            (a, b) => a.is_none() && b.is_none(),
        },
        (Value::Struct(a), Value::Struct(b)) => {
            if a.name != b.name || a.fields.len() != b.fields.len() {
                return Ok(false);
            }
            for ((a_name, a), (b_name, b)) in a.fields.iter().zip(&b.fields) {
                if a_name != b_name || !equal(a, b, budget)? {
                    return Ok(false);
                }
            }
            true
        }
        (Value::Quantity(a), Value::Quantity(b)) => a == b,
        (Value::Ip(a), Value::Ip(b)) => a == b,
        (Value::Cidr(a), Value::Cidr(b)) => a == b,
        (Value::Url(a), Value::Url(b)) => a == b,
        (Value::Semver(a), Value::Semver(b)) => a.cmp_precedence(b).is_eq(),
        (Value::Format(a), Value::Format(b)) => std::ptr::eq(*a, *b),
        _ => a.as_str().is_some_and(|a| Some(a) == b.as_str()),
    })
}

fn equal_in_order(a: &[Value], b: &[Value], budget: &mut Budget) -> Result<bool, EvaluateError> {
    if a.len() != b.len() {
        return Ok(false);
    }
    for (a, b) in a.iter().zip(b) {
        if !equal(a, b, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The order of two values, where there is one. Numbers of different types compare by their value.
pub(crate) fn compare(a: &Value, b: &Value) -> Option<Ordering> {
    Some(match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Int(a), Value::Int(b)) | (Value::Duration(a), Value::Duration(b)) => a.cmp(b),
        (Value::Uint(a), Value::Uint(b)) => a.cmp(b),
        (Value::Int(a), Value::Uint(b)) => i128::from(*a).cmp(&i128::from(*b)),
        (Value::Uint(a), Value::Int(b)) => i128::from(*a).cmp(&i128::from(*b)),
        (Value::Double(a), Value::Double(b)) => a.partial_cmp(b)?,
        (Value::Double(a), Value::Int(b)) => a.partial_cmp(&(*b as f64))?,
        (Value::Double(a), Value::Uint(b)) => a.partial_cmp(&(*b as f64))?,
        (Value::Int(a), Value::Double(b)) => (*a as f64).partial_cmp(b)?,
        (Value::Uint(a), Value::Double(b)) => (*a as f64).partial_cmp(b)?,
        (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        (Value::Timestamp(_) | Value::Struct(_), _) => Time::of(a)?.at.cmp(&Time::of(b)?.at),
        _ => a.as_str()?.cmp(b.as_str()?),
    })
}
