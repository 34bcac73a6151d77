//! Derives CEL types and size bounds from an OpenAPI schema, and converts JSON values according to it.
//!
//! Property names that are not identifiers are escaped: `foo-bar` becomes `foo__dash__bar`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value as Json, json};

use crate::timestamp::Time;
use crate::{Key, ObjectType, RESERVED, Type, Value, formats};

/// The request size limit, which bounds every value that the schema leaves unbounded.
const REQUEST_BYTES: u64 = 3 * 1024 * 1024;
/// The same without the enclosing quotes or brackets.
const CONTENT_BYTES: u64 = REQUEST_BYTES - 2;

/// How to declare a value whose schema has no type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Untyped {
    /// Expressions cannot refer to it. Used to validate new expressions.
    Hidden,
    /// Its type is `dyn`. Used to run stored expressions.
    Dynamic,
}

/// The CEL view of one schema node.
#[derive(Debug)]
pub struct Declaration {
    of: Type,
    /// The most bytes, items or entries a value can have; 0 for numbers, booleans and objects.
    pub(crate) max_size: u64,
    /// The longest key of a device's map, whose entries can also be selected as fields. A CRD's maps have none.
    pub(crate) max_key_size: Option<u64>,
    min_json_bytes: u64,
    /// By escaped name. Converted values share these names.
    pub(crate) fields: BTreeMap<Arc<str>, Arc<Self>>,
    element: Option<Arc<Self>>,
    /// The keys of a list of type `map`; empty for a `set`.
    list_keys: Option<Arc<[String]>>,
}

impl Declaration {
    /// Declares a schema; `name` is the type's name in errors. A resource also has `apiVersion`, `kind` and a name.
    pub fn new(schema: &Json, name: &str, is_resource: bool, untyped: Untyped) -> Option<Arc<Self>> {
        let bound = |keyword: &str| schema[keyword].as_i64().map(|bound| bound.max(0).unsigned_abs());
        let utf8_bytes = bound("maxLength").map(|length| length.saturating_mul(4));
        let element = |keyword: &str, step: &str| {
            Self::new(&schema[keyword], &format!("{name}.{step}"), false, untyped)
        };
        let text = |keyword: &str| schema[keyword].as_str().unwrap_or("");
        Some(Arc::new(match (text("type"), text("format")) {
            _ if schema["x-kubernetes-int-or-string"] == true => {
                Self::leaf(Type::Dyn, 1, utf8_bytes.unwrap_or(CONTENT_BYTES))
            }
            ("string", "byte") => Self::leaf(Type::Bytes, 2, bound("maxLength").unwrap_or(CONTENT_BYTES)),
            ("string", "duration") => Self::leaf(Type::Duration, 3, 32),
            ("string", "date") => Self::leaf(Type::Timestamp, 12, 12),
            ("string", "date-time") => Self::leaf(Type::Timestamp, 21, 32),
            ("string", _) => {
                let longest = strings(&schema["enum"]).map(|value| value.len() as u64).max();
                Self::leaf(Type::String, 2, utf8_bytes.or(longest).unwrap_or(CONTENT_BYTES))
            }
            ("boolean", _) => Self::leaf(Type::Bool, 4, 0),
            ("integer", _) => Self::leaf(Type::Int, 1, 0),
            ("number", _) => Self::leaf(Type::Double, 1, 0),
            ("array", _) => {
                let item = element("items", "@idx")?;
                let max = bound("maxItems").unwrap_or(CONTENT_BYTES / (item.min_json_bytes + 1));
                let keys = || {
                    strings(&schema["x-kubernetes-list-map-keys"])
                        .map(|key| escape(key).into_owned())
                        .collect()
                };
                Self {
                    element: Some(item.clone()),
                    list_keys: matches!(text("x-kubernetes-list-type"), "set" | "map").then(keys),
                    ..Self::leaf(Type::list(item.of.clone()), 2, max)
                }
            }
            ("object", _) if schema["additionalProperties"].is_object() => {
                let value = element("additionalProperties", "@elem")?;
                let max = bound("maxProperties").unwrap_or(CONTENT_BYTES / (value.min_json_bytes + 6));
                Self {
                    element: Some(value.clone()),
                    ..Self::leaf(Type::map(Type::String, value.of.clone()), 2, max)
                }
            }
            ("object", _) => Self::object(schema, name, is_resource, untyped),
            _ if untyped == Untyped::Dynamic => Self::leaf(Type::Dyn, 1, CONTENT_BYTES),
            _ => return None,
        }))
    }

    /// The variable `device` of a device selector, with the API's limits on names, values and their number.
    pub fn device() -> Self {
        const DOMAIN_BYTES: u64 = 63;
        const NAME_BYTES: u64 = 32;
        const VALUE_BYTES: u64 = 64;
        const ENTRIES: u64 = 32;
        let map = |key_bytes, value: Self| Self {
            max_key_size: Some(key_bytes),
            of: Type::map(Type::String, value.of.clone()),
            element: Some(Arc::new(value)),
            ..Self::leaf(Type::Dyn, 2, ENTRIES)
        };
        let by_domain = |of, size| map(DOMAIN_BYTES, map(NAME_BYTES, Self::leaf(of, 1, size)));
        let fields = [
            ("driver", Self::leaf(Type::String, 2, DOMAIN_BYTES)),
            ("attributes", by_domain(Type::Dyn, VALUE_BYTES)),
            (
                "capacity",
                by_domain(Type::Named("kubernetes.Quantity".into()), 0),
            ),
            ("allowMultipleAllocations", Self::leaf(Type::Bool, 4, 1)),
        ];
        let types = fields.iter().map(|(name, field)| (*name, field.of.clone()));
        let of = Type::object("kubernetes.DRADevice", types);
        Self {
            fields: fields.map(|(name, field)| (name.into(), Arc::new(field))).into(),
            ..Self::leaf(of, 2, 0)
        }
    }

    fn leaf(of: Type, min_json_bytes: u64, max_size: u64) -> Self {
        Self {
            of,
            max_size,
            max_key_size: None,
            min_json_bytes,
            fields: BTreeMap::new(),
            element: None,
            list_keys: None,
        }
    }

    fn object(schema: &Json, name: &str, is_resource: bool, untyped: Untyped) -> Self {
        let implicit = match is_resource || schema["x-kubernetes-embedded-resource"] == true {
            true => implicit_properties(&schema["properties"]),
            false => Json::Null,
        };
        let properties = [&schema["properties"], &implicit]
            .into_iter()
            .filter_map(Json::as_object);
        let properties: BTreeMap<&String, &Json> = properties.flatten().collect();
        let mut fields = BTreeMap::new();
        let mut min_json_bytes = 2;
        for (field, property) in properties {
            let escaped = escape(field);
            let Some(declared) = Self::new(property, &format!("{name}.{escaped}"), false, untyped) else {
                continue;
            };
            if property["default"].is_null() && strings(&schema["required"]).any(|required| required == field)
            {
                min_json_bytes += field.len() as u64 + declared.min_json_bytes + 4;
            }
            fields.insert(Arc::<str>::from(escaped), declared);
        }
        let types = fields
            .iter()
            .map(|(name, field)| (name.to_string(), field.of.clone()));
        let of = Type::Object(Arc::new(ObjectType {
            name: name.to_owned(),
            fields: types.collect(),
        }));
        Self {
            fields,
            ..Self::leaf(of, min_json_bytes, 0)
        }
    }

    pub fn cel_type(&self) -> &Type {
        &self.of
    }

    /// A property, by its name in JSON.
    pub fn property(&self, name: &str) -> Option<&Arc<Self>> {
        self.fields.get(&*escape(name))
    }

    /// The items of a list or the values of a map.
    pub fn element(&self) -> Option<&Arc<Self>> {
        self.element.as_ref()
    }

    /// How many values of this schema fit in one request.
    pub fn max_occurrences(&self) -> u64 {
        REQUEST_BYTES / (self.min_json_bytes + 1)
    }

    /// Converts a value. A null property counts as absent; a value of the wrong type is converted as plain JSON.
    pub fn read(&self, json: &Json) -> Value {
        let converted = match (json, &self.of, &self.element) {
            (Json::Array(items), _, Some(item)) => {
                let items = Arc::new(items.iter().map(|json| item.read(json)).collect());
                Some(match &self.list_keys {
                    Some(keys) => Value::Unordered(items, keys.clone()),
                    None => Value::List(items),
                })
            }
            (Json::Object(entries), ..) => {
                let entries = entries
                    .iter()
                    .filter_map(|(name, json)| self.read_entry(name, json));
                Some(Value::Map(Arc::new(entries.collect())))
            }
            (Json::Number(number), Type::Int, _) if number.is_f64() => number
                .as_f64()
                .filter(|float| float.fract() == 0.0)
                .map(|float| Value::Int(float as i64)),
            (Json::String(text), Type::Duration, _) => formats::parse_duration(text).map(Value::Duration),
            (Json::String(text), Type::Timestamp, _) => formats::parse_date(text).map(Time::into_value),
            _ => None,
        };
        converted.unwrap_or_else(|| Value::typed(json, &self.of))
    }

    fn read_entry(&self, name: &str, json: &Json) -> Option<(Key, Value)> {
        let (name, value) = match (self.fields.get_key_value(&*escape(name)), &self.element) {
            (Some(_), _) if json.is_null() => return None,
            (Some((escaped, field)), _) => (escaped.clone(), field.read(json)),
            (None, Some(value)) => (name.into(), value.read(json)),
            (None, None) => (name.into(), json.into()),
        };
        Some((Key::String(name), value))
    }
}

fn strings(list: &Json) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Json::as_str)
}

/// The properties every resource has. They replace the declared ones unless the schema declares all of them.
fn implicit_properties(declared: &Json) -> Json {
    let metadata = &declared["metadata"]["properties"];
    let fields = [
        &declared["apiVersion"],
        &declared["kind"],
        &metadata["name"],
        &metadata["generateName"],
    ];
    if fields.iter().all(|field| field["type"] == "string") {
        return Json::Null;
    }
    let text = json!({"type": "string"});
    let name = json!({"type": "string", "maxLength": 253});
    json!({"apiVersion": text, "kind": text,
        "metadata": {"type": "object", "properties": {"name": name, "generateName": name}}})
}

/// The identifier for a property name.
pub(crate) fn escape(name: &str) -> Cow<'_, str> {
    if RESERVED.contains(&name) || matches!(name, "false" | "in" | "null" | "true") {
        return format!("__{name}__").into();
    }
    // This runs for every property that a rule reads, and nearly all pass the first test.
    let is_plain = |name: &str| !name.contains(['-', '.', '/']) && !name.contains("__");
    if name.bytes().all(|byte| byte.is_ascii_alphanumeric()) || is_plain(name) {
        return name.into();
    }
    let name = name.replace("__", "__underscores__").replace('.', "__dot__");
    name.replace('-', "__dash__").replace('/', "__slash__").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Budget, Environment, compile};

    #[test]
    fn escapes_property_names() {
        assert_eq!(escape("plain_one"), "plain_one");
        assert_eq!(escape("namespace"), "__namespace__");
        assert_eq!(
            escape("a-b.c/d__e"),
            "a__dash__b__dot__c__slash__d__underscores__e"
        );
    }

    #[test]
    fn values_follow_their_schema() {
        let text = json!({"type": "string"});
        let schema = json!({"type": "object", "properties": {
            "a-b": {"type": "object", "additionalProperties": text}, "namespace": text, "unset": text,
            "day": {"type": "string", "format": "date"}, "keep": {"type": "string", "format": "duration"},
            "set": {"type": "array", "x-kubernetes-list-type": "set", "items": text}}});
        let value = json!({"a-b": {"x-y": "z"}, "namespace": "n", "unset": null, "day": "2026-01-02", "keep": "1d",
            "set": ["a", "b"]});
        let declared = Declaration::new(&schema, "Spec", false, Untyped::Hidden).unwrap();
        let environment = Environment::default().with("self", declared.cel_type().clone());
        for rule in [
            "self.a__dash__b['x-y'] == 'z'",
            "self.namespace == self.__namespace__",
            "!has(self.unset) && self.?unset != null",
            "self.day.getDate() == 2 && self.keep == duration('24h')",
            "self.set == ['b', 'a'] && self.set != ['a', 'c'] && size(self.set + ['b', 'c']) == 3",
        ] {
            let variables = vec![("self", declared.read(&value))];
            let result = compile(rule, &environment)
                .unwrap()
                .evaluate(&variables, &mut Budget::new(1000));
            assert_eq!(result.unwrap().as_bool(), Some(true), "{rule}");
        }
    }
}
