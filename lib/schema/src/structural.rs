//! The part of a CRD schema that changes values: pruning, defaulting and how lists and maps merge.
//!
//! Reading a schema never fails. Validation has checked it before, and anything unreadable counts as unset.

mod definition;

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::types::{ListType, MapType};

pub use definition::definition;

/// The schema of one value.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Structural {
    pub kind: Option<Kind>,
    pub properties: BTreeMap<String, Structural>,
    /// The schema of a map's values.
    pub additional: Option<Box<Structural>>,
    pub items: Option<Box<Structural>>,
    /// Fields without a schema are kept.
    pub preserve_unknown: bool,
    /// An object with a type and metadata of its own; the root is one too.
    pub embedded: bool,
    pub int_or_string: bool,
    pub nullable: bool,
    pub default: Option<Value>,
    pub list_type: Option<ListType>,
    pub map_keys: Vec<String>,
    pub map_type: Option<MapType>,
    /// Of the root: `status` is written by its subresource alone.
    pub status_apart: bool,
}

/// A JSON type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Array,
    Boolean,
    Integer,
    Number,
    Object,
    String,
}

impl Kind {
    /// The type of a schema, or of none.
    pub fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "array" => Self::Array,
            "boolean" => Self::Boolean,
            "integer" => Self::Integer,
            "number" => Self::Number,
            "object" => Self::Object,
            "string" => Self::String,
            _ => return None,
        })
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Array => "array",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Object => "object",
            Self::String => "string",
        }
    }
}

impl Structural {
    /// The schema of a whole custom resource, from `openAPIV3Schema`; without one everything is kept.
    pub fn of_resource(schema: &Value, status_apart: bool) -> Self {
        let mut root = Self::of(schema);
        root.embedded = true;
        root.preserve_unknown |= !schema.is_object();
        root.status_apart = status_apart;
        root
    }

    fn of(schema: &Value) -> Self {
        let flag = |name: &str| schema[name] == true;
        let below = |name: &str| match &schema[name] {
            Value::Object(_) => Some(Box::new(Self::of(&schema[name]))),
            // Every key is kept, but nothing below it. With `false`, validation then rejects the key.
            Value::Bool(_) => Some(Box::new(Self {
                nullable: true,
                ..Self::default()
            })),
            _ => None,
        };
        let properties = schema["properties"].as_object().into_iter().flatten();
        let keys = schema["x-kubernetes-list-map-keys"]
            .as_array()
            .into_iter()
            .flatten();
        Self {
            kind: schema["type"].as_str().and_then(Kind::parse),
            properties: properties
                .map(|(name, schema)| (name.clone(), Self::of(schema)))
                .collect(),
            additional: below("additionalProperties"),
            items: below("items").map(|mut items| {
                if flag("x-kubernetes-preserve-unknown-fields") {
                    items.preserve_through_lists();
                }
                items
            }),
            preserve_unknown: flag("x-kubernetes-preserve-unknown-fields"),
            embedded: flag("x-kubernetes-embedded-resource"),
            int_or_string: flag("x-kubernetes-int-or-string"),
            nullable: flag("nullable"),
            default: schema
                .get("default")
                .filter(|default| !default.is_null())
                .cloned(),
            list_type: match schema["x-kubernetes-list-type"].as_str() {
                Some("atomic") => Some(ListType::Atomic),
                Some("set") => Some(ListType::Set),
                Some("map") => Some(ListType::Map),
                _ => None,
            },
            map_keys: keys.filter_map(Value::as_str).map(str::to_owned).collect(),
            map_type: match schema["x-kubernetes-map-type"].as_str() {
                Some("atomic") => Some(MapType::Atomic),
                Some("granular") => Some(MapType::Granular),
                _ => None,
            },
            status_apart: false,
        }
    }

    /// A list that preserves unknown fields preserves those of its items.
    fn preserve_through_lists(&mut self) {
        self.preserve_unknown = true;
        if let Some(items) = &mut self.items {
            items.preserve_through_lists();
        }
    }

    /// The schema of a field or entry.
    pub fn child(&self, name: &str) -> Option<&Self> {
        self.properties.get(name).or(self.additional.as_deref())
    }

    /// Whether a field with this value is dropped: `null` where that is no value, and no default takes its place.
    pub fn drops(&self, value: &Value) -> bool {
        value.is_null() && !self.nullable && self.default.is_none()
    }

    /// Fills in what is absent, or `null` where that is no value.
    pub fn set_defaults(&self, value: &mut Value) {
        match value {
            Value::Object(map) => self.set_in_map(map),
            Value::Array(items) => {
                let Some(schema) = &self.items else { return };
                items.iter_mut().for_each(|item| schema.replace_or_descend(item));
            }
            _ => {}
        }
    }

    fn set_in_map(&self, map: &mut Map<String, Value>) {
        for (name, schema) in &self.properties {
            if let Some(default) = &schema.default
                && !map.contains_key(name)
            {
                map.insert(name.clone(), default.clone());
            }
        }
        for (name, value) in map {
            if let Some(schema) = self.child(name) {
                schema.replace_or_descend(value);
            }
        }
    }

    fn replace_or_descend(&self, value: &mut Value) {
        if value.is_null()
            && !self.nullable
            && let Some(default) = &self.default
        {
            *value = default.clone();
        }
        self.set_defaults(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn defaults_fill_what_is_absent() {
        let schema = Structural::of_resource(
            &json!({"type": "object", "properties": {"spec": {"type": "object", "default": {"a": 1}, "properties": {
                "a": {"type": "integer"}, "b": {"type": "string", "default": "x"},
                "c": {"type": "string", "nullable": true, "default": "y"},
                "list": {"type": "array", "items": {"type": "object", "properties": {
                    "n": {"type": "integer", "default": 7}}}},
                "map": {"type": "object", "additionalProperties": {"type": "integer", "default": 5}},
            }}}}),
            false,
        );
        for (before, after) in [
            (json!({}), json!({"spec": {"a": 1, "b": "x", "c": "y"}})),
            (
                json!({"spec": {"b": null, "c": null, "list": [{}, {"n": 1}], "map": {"k": null}}}),
                json!({"spec": {"b": "x", "c": null, "list": [{"n": 7}, {"n": 1}], "map": {"k": 5}}}),
            ),
            // What is of another type is the validation's business.
            (json!({"spec": [1]}), json!({"spec": [1]})),
        ] {
            let mut value = before.clone();
            schema.set_defaults(&mut value);
            assert_eq!(value, after, "{before}");
        }
    }
}
