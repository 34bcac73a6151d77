//! Custom resources: what their schema does not know is dropped; only type and metadata are Go's.

use keelson_machinery::field::{ErrorType, FieldError};
use serde_json::{Map, Value};

use super::STRICT_ERRORS_MAX;
use super::walk::{Walk, Wrong};
use crate::structural::Structural;
use crate::types::{self, Shape};

impl Walk<'_, '_> {
    /// Drops what the schema does not know, and notes it.
    pub(super) fn prune(&mut self, value: &mut Value, schema: &Structural) -> Result<(), Wrong> {
        match value {
            Value::Object(map) => self.prune_map(map, schema),
            Value::Array(items) => {
                let length = self.path.len();
                let unknown = Structural::default();
                let below = match &schema.items {
                    Some(below) => &**below,
                    None if schema.preserve_unknown => return Ok(()),
                    None => &unknown,
                };
                for (index, item) in items.iter_mut().enumerate() {
                    self.push_index(index);
                    let outcome = self.prune(item, below);
                    self.path.truncate(length);
                    outcome?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn prune_map(&mut self, map: &mut Map<String, Value>, schema: &Structural) -> Result<(), Wrong> {
        let (length, first) = (self.path.len(), self.strict.len());
        let mut outcome = Ok(());
        map.retain(|name, value| {
            if outcome.is_err() {
                return true;
            }
            let own = match name.as_str() {
                "kind" | "apiVersion" if schema.embedded => Some(Shape::String),
                "metadata" if schema.embedded => Some(Shape::Object(types::object_meta())),
                _ => None,
            };
            let below = schema.child(name);
            if own.is_none() && below.is_none() {
                if !schema.preserve_unknown {
                    self.unknown(name);
                }
                return schema.preserve_unknown;
            }
            if own.is_some() && value.is_null() || below.is_some_and(|below| below.drops(value)) {
                return false;
            }
            self.push(name);
            outcome = match (own, below) {
                (Some(shape), _) if length == 0 => self.root_field(value, &shape, first),
                (Some(shape), _) => self.embedded_field(value, &shape),
                (None, Some(below)) => self.prune(value, below),
                (None, None) => Ok(()),
            };
            self.path.truncate(length);
            true
        });
        outcome
    }

    /// Fits the root's type or metadata. Its unknown fields move to the position `first`, before the others.
    fn root_field(&mut self, value: &mut Value, shape: &Shape, first: usize) -> Result<(), Wrong> {
        let before = self.strict.len();
        self.shape(value, shape)?;
        let added = self.strict.len() - before;
        self.strict[first..].rotate_right(added);
        Ok(())
    }

    /// Fits the type or metadata of an embedded resource.
    fn embedded_field(&mut self, value: &mut Value, shape: &Shape) -> Result<(), Wrong> {
        let before = self.strict.len();
        let outcome = self.shape(value, shape);
        self.embedded.extend(self.strict.drain(before..));
        self.embedded.truncate(STRICT_ERRORS_MAX);
        outcome.map_err(|wrong| {
            let error = FieldError {
                kind: ErrorType::Invalid,
                field: self.path.clone(),
                value: Some(value.clone()),
                detail: match shape {
                    Shape::String => "must be a string".to_owned(),
                    _ => wrong.into_text(),
                },
            };
            Wrong::Own(error.to_string())
        })
    }
}
