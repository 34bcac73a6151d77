//! A page of a list, whose objects stay text until they are counted.
//!
//! A JSON value can take fifty times the memory of its text, and a tenant chooses the number and size of the objects.

use serde::{Deserialize, Deserializer};
use serde_json::Value;

#[derive(Deserialize)]
pub(super) struct Page {
    #[serde(default)]
    metadata: Value,
    /// `null` where a server written in Go found none.
    #[serde(default)]
    pub items: Option<Vec<Item>>,
}

impl Page {
    /// Names the next page, and is empty on the last one.
    pub(super) fn token(&self) -> &str {
        self.metadata["continue"].as_str().unwrap_or_default()
    }
}

pub(super) struct Item(Box<str>);

impl Item {
    pub(super) fn decode(&self) -> Value {
        serde_json::from_str(&self.0).expect("the text was encoded from a value")
    }
}

impl<'de> Deserialize<'de> for Item {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Value::deserialize(deserializer)?.to_string().into()))
    }
}
