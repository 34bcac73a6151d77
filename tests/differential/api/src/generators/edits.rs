//! Walks a sample along its schema and lists the single-field edits to try.

use std::collections::HashSet;

use keelson_schema::types::{Shape, TypeDef};
use serde_json::{Map, Value, json};

use super::samples::Sample;
use super::values;

/// Definitions that most kinds contain. Edits of their unset fields are sent last, unless a sample focuses on them.
const UBIQUITOUS: &[&str] = &["ObjectMeta", "PodSpec", "Container", "EphemeralContainer"];
/// Left to the generator of CRD schemas and to `requests.yaml`.
const SKIPPED: &[&str] = &["openAPIV3Schema", "managedFields"];

/// Sets or removes the value at a JSON pointer whose parent is in the sample.
#[derive(Clone)]
pub struct Edit {
    pub pointer: String,
    pub value: Option<Value>,
    pub low_priority: bool,
}

impl Edit {
    /// Does nothing if another edit has removed the parent.
    pub fn apply(&self, object: &mut Value) {
        let (parent, key) = self.pointer.rsplit_once('/').unwrap_or_default();
        let key = key.replace("~1", "/");
        match (object.pointer_mut(parent), &self.value) {
            (Some(Value::Object(map)), Some(value)) => drop(map.insert(key, value.clone())),
            (Some(Value::Object(map)), None) => drop(map.remove(&key)),
            (Some(Value::Array(items)), Some(value)) => {
                if let Some(item) = key.parse().ok().and_then(|index: usize| items.get_mut(index)) {
                    item.clone_from(value);
                }
            }
            _ => {}
        }
    }

    pub fn json_patch_operation(&self) -> Value {
        match &self.value {
            Some(value) => json!({"op": "replace", "path": self.pointer, "value": value}),
            None => json!({"op": "remove", "path": self.pointer}),
        }
    }
}

impl std::fmt::Display for Edit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{}={}",
            self.pointer,
            self.value.as_ref().unwrap_or(&Value::Null)
        )
    }
}

pub struct Walker {
    /// Upstream's OpenAPI schemas: the fields it knows and their enum values.
    schemas: Map<String, Value>,
    /// Definitions whose fields have edits. Any other is explored where it first occurs.
    covered: HashSet<String>,
    edits: Vec<Edit>,
}

impl Walker {
    pub fn new(schemas: Map<String, Value>, samples: &[Sample]) -> Self {
        let mut walker = Self {
            schemas,
            covered: HashSet::new(),
            edits: Vec::new(),
        };
        for sample in samples {
            walker.cover(sample.definition, &sample.object);
        }
        walker
    }

    fn cover(&mut self, definition: &TypeDef, value: &Value) {
        self.covered.insert(definition.name.to_string());
        for field in &definition.fields {
            match (field.shape.object(), &value[&*field.name]) {
                (Some(inner), Value::Array(items)) => items.iter().for_each(|item| self.cover(inner, item)),
                (Some(inner), value @ Value::Object(_)) => self.cover(inner, value),
                _ => {}
            }
        }
    }

    pub fn edits(&mut self, sample: &Sample) -> Vec<Edit> {
        self.object(sample.definition, &sample.object, "", &sample.focus);
        self.edits
            .drain(..)
            .filter(|edit| edit.pointer.starts_with(&sample.focus))
            .collect()
    }

    /// The enum values of a field; `None` if the field is not to be edited.
    fn allowed(&self, definition: &TypeDef, field: &str) -> Option<Vec<Value>> {
        if SKIPPED.contains(&field) || definition.has_kind && ["kind", "apiVersion"].contains(&field) {
            return None;
        }
        let schema = self.schemas.get(&*definition.name)?["properties"].get(field)?;
        Some(
            schema.get("items").unwrap_or(schema)["enum"]
                .as_array()
                .cloned()
                .unwrap_or_default(),
        )
    }

    fn object(&mut self, definition: &TypeDef, object: &Value, parent: &str, focus: &str) {
        for field in &definition.fields {
            let pointer = format!("{parent}/{}", field.name);
            let in_focus = pointer.starts_with(focus) || focus.starts_with(&pointer);
            let Some(allowed) = self.allowed(definition, &field.name).filter(|_| in_focus) else {
                continue;
            };
            if let Some(value) = object.get(&*field.name) {
                self.edits.push(Edit {
                    pointer: pointer.clone(),
                    value: None,
                    low_priority: false,
                });
                self.present((&field.name, &allowed), &field.shape, value, &pointer, focus);
            } else {
                let values = self.absent((&field.name, &allowed), &field.shape);
                self.add(
                    &pointer,
                    values,
                    UBIQUITOUS.contains(&definition.go_name()) && parent != focus,
                );
            }
        }
    }

    fn present(&mut self, field: (&str, &[Value]), shape: &Shape, value: &Value, pointer: &str, focus: &str) {
        self.add(pointer, values::candidates(field.0, shape, field.1), false);
        match (shape, value) {
            (Shape::Object(definition), _) => self.object(definition, value, pointer, focus),
            (Shape::List(inner), Value::Array(items)) => {
                let repeated = |count| items.iter().cycle().take(count).cloned().collect();
                self.add(pointer, vec![repeated(items.len() + 1), repeated(33)], false);
                for (index, item) in items.iter().enumerate() {
                    self.present(field, inner, item, &format!("{pointer}/{index}"), focus);
                }
            }
            (Shape::Map(inner), Value::Object(entries)) => {
                for (key, item) in entries {
                    self.present(
                        field,
                        inner,
                        item,
                        &format!("{pointer}/{}", key.replace('/', "~1")),
                        focus,
                    );
                }
            }
            _ => {}
        }
    }

    fn absent(&mut self, field: (&str, &[Value]), shape: &Shape) -> Vec<Value> {
        let mut found = values::candidates(field.0, shape, field.1);
        match shape {
            Shape::List(inner) => {
                found.extend(self.absent(field, inner).into_iter().map(|item| json!([item])))
            }
            Shape::Object(definition) if self.covered.insert(definition.name.to_string()) => {
                let required = definition
                    .fields
                    .iter()
                    .filter(|field| field.required && matches!(field.shape, Shape::String));
                let base: Value = required.map(|field| (field.name.to_string(), "a")).collect();
                for field in &definition.fields {
                    let Some(allowed) = self.allowed(definition, &field.name) else {
                        continue;
                    };
                    for value in self.absent((&field.name, &allowed), &field.shape) {
                        let mut object = base.clone();
                        object[&*field.name] = value;
                        found.push(object);
                    }
                }
            }
            _ => {}
        }
        found
    }

    fn add(&mut self, pointer: &str, values: Vec<Value>, low_priority: bool) {
        self.edits.extend(values.into_iter().map(|value| Edit {
            pointer: pointer.to_owned(),
            value: Some(value),
            low_priority,
        }));
    }
}
