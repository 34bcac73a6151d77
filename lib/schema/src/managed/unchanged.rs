//! Decides whether a configuration would change stored JSON, in one pass over its text and without building its tree.

use std::collections::HashSet;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_json::Value;

use super::typed::{Type, item_element, items};
use crate::types::TypeDef;

/// Whether applying `config` would leave `stored` as it is, apart from the top-level field `ignored`.
///
/// `true` is certain. `false` is not: nulls, escaped keys and lists that do not start with the configuration's items give it too.
pub fn is_unchanged_by(stored: &[u8], config: &Value, def: &TypeDef, ignored: &str) -> bool {
    let expected = Expected {
        ignored: Some(ignored),
        ..Expected::new(config, Type::Struct(def))
    };
    let mut text = serde_json::Deserializer::from_slice(stored);
    expected.deserialize(&mut text).is_ok()
}

/// Reads a stored value, and fails at the first difference.
struct Expected<'a> {
    config: &'a Value,
    of: Type<'a>,
    /// The list that the value is an item of.
    list: Option<Type<'a>>,
    ignored: Option<&'a str>,
}

impl<'a> Expected<'a> {
    fn new(config: &'a Value, of: Type<'a>) -> Self {
        Self {
            config,
            of,
            list: None,
            ignored: None,
        }
    }

    /// The value that an omitted field stands for, if it is one of the item's keys.
    fn key_default(&self, name: &str) -> Option<&'a Value> {
        let Type::Keyed(shape, list) = self.list? else {
            return None;
        };
        list.map_keys.iter().find(|key| &***key == name)?;
        let default = shape.object().and_then(|def| def.field(name)?.default.as_ref());
        Some(default.unwrap_or(&Value::Null))
    }
}

fn require<E: Error>(is_equal: bool) -> Result<(), E> {
    is_equal.then_some(()).ok_or_else(|| E::custom("changed"))
}

impl<'de> DeserializeSeed<'de> for Expected<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, stored: D) -> Result<(), D::Error> {
        match self.config {
            Value::Object(_) if self.of.is_map(self.config) => stored.deserialize_map(self),
            Value::Array(_) if self.of.is_list() => stored.deserialize_seq(self),
            config => require(Value::deserialize(stored)? == *config),
        }
    }
}

impl<'de> Visitor<'de> for Expected<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a value of the configuration's type")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut stored: A) -> Result<(), A::Error> {
        let mut found = usize::from(self.ignored.is_some_and(|name| self.config.get(name).is_some()));
        while let Some(name) = stored.next_key::<&str>()? {
            if let Some(given) = self.config.get(name).filter(|_| self.ignored != Some(name)) {
                let of = self.of.child(name).map_or(Type::Leaf, |(child, _)| child);
                stored.next_value_seed(Expected::new(given, of))?;
                found += 1;
            } else if let Some(default) = self.key_default(name) {
                stored.next_value_seed(Expected::new(default, Type::Leaf))?;
            } else {
                stored.next_value::<IgnoredAny>()?;
            }
        }
        require(
            self.config
                .as_object()
                .is_some_and(|fields| fields.len() == found),
        )
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut stored: A) -> Result<(), A::Error> {
        for given in items(self.config) {
            let item = Expected {
                list: Some(self.of),
                ..Expected::new(given, self.of.item())
            };
            require::<A::Error>(stored.next_element_seed(item)?.is_some())?;
        }
        // A merge would remove a later item with the key of a given one.
        let mut later = HashSet::new();
        while let Some(item) = stored.next_element::<Value>()? {
            later.insert(item_element(&item, self.of));
        }
        let is_repeated = |given| later.contains(&item_element(given, self.of));
        require(later.is_empty() || !items(self.config).iter().any(is_repeated))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::typed::merge;
    use super::*;

    #[test]
    fn agrees_with_a_merge() {
        let pod = crate::types::of("", "v1", "Pod").unwrap();
        let def = pod.field("spec").unwrap().shape.object().unwrap();
        let [a, b] = ["A", "B"].map(|name| json!({"name": name, "value": "1"}));
        let stored = json!({"nodeSelector": {"a": "1", "b": "2"}, "containers": [{
            "name": "c", "args": ["x", "y"], "env": [a, b, b],
            "livenessProbe": {"periodSeconds": 1, "timeoutSeconds": 1},
            "ports": [{"containerPort": 1, "protocol": "TCP"}, {"containerPort": 2, "protocol": "UDP"}],
        }]});
        let container = |field: &str, value| json!({"containers": [{"name": "c", field: value}]});
        let text = stored.to_string().into_bytes();
        for (config, unchanged) in [
            (json!({}), true),
            (json!({"nodeSelector": {"a": "1", "b": "2"}}), true),
            (json!({"nodeSelector": {"a": "1"}}), false),
            (json!({"hostname": "new"}), false),
            (json!({"containers": [{"name": "other"}]}), false),
            (json!({"containers": [{"name": "c"}, {"name": "other"}]}), false),
            (container("args", json!(["x", "y"])), true),
            (container("args", json!(["x"])), false),
            (container("args", Value::Null), false),
            (container("env", json!([a])), true),
            (container("env", json!([a, b])), false),
            (container("env", json!([{"name": "A", "value": "2"}])), false),
            (container("livenessProbe", json!({"periodSeconds": 1})), true),
            (container("livenessProbe", json!({"periodSeconds": 2})), false),
            (container("ports", json!([{"containerPort": 1}])), true),
            (
                container("ports", json!([{"containerPort": 1}, {"containerPort": 2}])),
                false,
            ),
        ] {
            assert_eq!(
                merge(&stored, &config, Type::Struct(def)) == stored,
                unchanged,
                "{config}"
            );
            assert_eq!(
                is_unchanged_by(&text, &config, def, "tolerations"),
                unchanged,
                "{config}"
            );
        }
        for ignored in ["nodeSelector", "overhead"] {
            assert!(is_unchanged_by(&text, &json!({ignored: {}}), def, ignored));
        }
    }
}
