//! Static types and their unification.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::timestamp::Time;
use crate::value::Value;

/// A CEL type.
#[derive(Clone, Debug, PartialEq)]
pub enum Type {
    /// Known only at run time.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Duration,
    Timestamp,
    /// A type itself, as `type(x)` gives.
    Type,
    List(Arc<Type>),
    Map(Arc<Type>, Arc<Type>),
    Optional(Arc<Type>),
    /// An object with known fields.
    Object(Arc<ObjectType>),
    /// An opaque type: `kubernetes.Quantity`, `net.IP`, or a struct of a mutating policy.
    Named(Arc<str>),
    /// In signatures: any type, the same for each number.
    Param(u8),
    /// In signatures: `int`, `uint` or `double`.
    Number,
}

/// The fields of an object by their names in JSON.
#[derive(Clone, Debug)]
pub struct ObjectType {
    pub name: String,
    pub fields: BTreeMap<String, Type>,
}

/// By name: types may be deep.
impl PartialEq for ObjectType {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Type {
    pub fn list(of: Type) -> Self {
        Self::List(Arc::new(of))
    }

    pub fn map(key: Type, value: Type) -> Self {
        Self::Map(Arc::new(key), Arc::new(value))
    }

    pub fn optional(of: Type) -> Self {
        Self::Optional(Arc::new(of))
    }

    pub fn object(name: impl Into<String>, fields: impl IntoIterator<Item = (&'static str, Type)>) -> Self {
        let fields = fields.into_iter().map(|(name, of)| (name.to_owned(), of));
        Self::Object(Arc::new(ObjectType {
            name: name.into(),
            fields: fields.collect(),
        }))
    }

    /// The element type of an empty list or map, which matches any type.
    pub(crate) const OPEN: Self = Self::Param(u8::MAX);

    /// Whether an expression of this type is one of the wanted type. `dyn` is not: it may turn out to be another.
    pub(crate) fn is_exactly(&self, wanted: &Self) -> bool {
        match (self, wanted) {
            (&Self::OPEN, _) => true,
            (Self::List(own), Self::List(wanted)) | (Self::Optional(own), Self::Optional(wanted)) => {
                own.is_exactly(wanted)
            }
            (Self::Map(own_key, own), Self::Map(key, wanted)) => {
                own_key.is_exactly(key) && own.is_exactly(wanted)
            }
            (own, wanted) => own == wanted,
        }
    }

    /// The type that both are; `None` where they have nothing in common.
    pub(crate) fn join(&self, other: &Self) -> Option<Self> {
        Some(match (self, other) {
            (&Self::OPEN, one) | (one, &Self::OPEN) => one.clone(),
            (Self::Dyn, _) | (_, Self::Dyn) => Self::Dyn,
            (Self::List(a), Self::List(b)) => Self::list(a.join(b)?),
            (Self::Optional(a), Self::Optional(b)) => Self::optional(a.join(b)?),
            (Self::Map(a_key, a), Self::Map(b_key, b)) => Self::map(a_key.join(b_key)?, a.join(b)?),
            (Self::Null, one) | (one, Self::Null) if one.is_nullable() => one.clone(),
            (a, b) if a == b => a.clone(),
            _ => return None,
        })
    }

    /// The number of parts when it is written out. An object counts as one, since it is compared and shown by its name.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::List(of) | Self::Optional(of) => 1 + of.size(),
            Self::Map(key, value) => 1 + key.size() + value.size(),
            _ => 1,
        }
    }

    /// What is taken out of a list or map of these.
    pub(crate) fn taken(&self) -> Self {
        match self {
            &Self::OPEN => Self::Dyn,
            known => known.clone(),
        }
    }

    /// Whether a run-time value has this type.
    pub(crate) fn accepts(&self, value: &Value) -> bool {
        match self {
            Self::Dyn | Self::Param(_) => true,
            Self::Null => matches!(value, Value::Null),
            Self::Bool => matches!(value, Value::Bool(_)),
            Self::Int => matches!(value, Value::Int(_)),
            Self::Uint => matches!(value, Value::Uint(_)),
            Self::Double => matches!(value, Value::Double(_)),
            Self::Number => matches!(value, Value::Int(_) | Value::Uint(_) | Value::Double(_)),
            Self::String => value.as_str().is_some(),
            Self::Bytes => matches!(value, Value::Bytes(_)),
            Self::Duration => matches!(value, Value::Duration(_)),
            Self::Timestamp => Time::of(value).is_some(),
            Self::Type => matches!(value, Value::Type(_)),
            Self::List(_) => matches!(value, Value::List(_) | Value::Unordered(..)),
            Self::Map(..) => matches!(value, Value::Map(_)),
            Self::Optional(_) => matches!(value, Value::Optional(_)),
            Self::Object(_) => matches!(value, Value::Map(_)),
            Self::Named(name) => value.type_name() == &**name,
        }
    }

    /// Whether null is assignable to this type.
    fn is_nullable(&self) -> bool {
        matches!(
            self,
            Self::Null
                | Self::Duration
                | Self::Timestamp
                | Self::Object(_)
                | Self::Named(_)
                | Self::Optional(_)
        )
    }
}

/// As upstream writes types in errors.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plain = match self {
            Self::Dyn | Self::Number => "dyn",
            Self::Null => "null",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Double => "double",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Duration => "duration",
            Self::Timestamp => "timestamp",
            Self::Type => "type",
            Self::Object(object) => &object.name,
            Self::Named(name) => name,
            Self::List(of) => return write!(f, "list({of})"),
            Self::Map(key, value) => return write!(f, "map({key}, {value})"),
            Self::Optional(of) => return write!(f, "optional_type({of})"),
            &Self::OPEN => "dyn",
            Self::Param(index) => return write!(f, "{}", char::from(b'A' + index)),
        };
        f.write_str(plain)
    }
}

/// The bindings of one signature's type parameters.
#[derive(Debug, Default)]
pub(crate) struct Bindings(Vec<(u8, Type)>);

impl Bindings {
    /// Whether `given` is assignable to `wanted`.
    pub fn unify(&mut self, wanted: &Type, given: &Type) -> bool {
        match (wanted, given) {
            (&Type::OPEN, _) | (_, &Type::OPEN) => true,
            (Type::Param(index), _) => match self.0.iter().position(|(own, _)| own == index) {
                None => {
                    self.0.push((*index, given.clone()));
                    true
                }
                Some(at) => {
                    let bound = self.0[at].1.clone();
                    if let Some(joined) = bound.join(given).filter(|joined| *joined != Type::Dyn) {
                        self.0[at].1 = joined;
                        return true;
                    }
                    self.unify(&bound, given)
                }
            },
            (Type::Dyn, _) | (_, Type::Dyn) => true,
            (Type::Number, Type::Int | Type::Uint | Type::Double) => true,
            (Type::List(wanted), Type::List(given)) | (Type::Optional(wanted), Type::Optional(given)) => {
                self.unify(wanted, given)
            }
            (Type::Map(wanted_key, wanted), Type::Map(key, given)) => {
                self.unify(wanted_key, key) && self.unify(wanted, given)
            }
            (wanted, Type::Null) => wanted.is_nullable(),
            (wanted, given) => wanted == given,
        }
    }

    /// Substitutes the bound type parameters.
    pub fn resolve(&self, of: &Type) -> Type {
        match of {
            Type::Param(index) => {
                let bound = self.0.iter().find(|(own, _)| own == index);
                bound.map_or(Type::Dyn, |(_, bound)| bound.clone())
            }
            Type::List(of) => Type::list(self.resolve(of)),
            Type::Optional(of) => Type::optional(self.resolve(of)),
            Type::Map(key, value) => Type::map(self.resolve(key), self.resolve(value)),
            other => other.clone(),
        }
    }
}
