//! The lives of `directed.yaml`, each of which shows a bug of upstream.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::Value;

use crate::life::Action;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Directed {
    /// Each is a feature's name, followed by a container's if it belongs to one.
    pub features: Vec<String>,
    /// Further additions, for `pod` or for a container.
    pub add: BTreeMap<String, Value>,
    pub steps: Vec<Action>,
}

/// By name. A life's position is its number.
pub fn all() -> Result<BTreeMap<String, Directed>> {
    serde_yaml::from_str(include_str!("../directed.yaml")).context("directed.yaml")
}

/// Replaces each `$any` and `$some` by its first item.
pub fn first_choices(template: &Value) -> Value {
    match template {
        Value::Object(fields) => match (fields.get("$any"), fields.get("$some")) {
            (Some(list), _) => first_choices(&list[0]),
            (_, Some(list)) => Value::Array(vec![first_choices(&list[0])]),
            _ => fields
                .iter()
                .map(|(key, value)| (key, first_choices(value)))
                .collect(),
        },
        Value::Array(list) => list.iter().map(first_choices).collect(),
        other => other.clone(),
    }
}
