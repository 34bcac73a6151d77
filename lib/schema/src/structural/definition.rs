//! A schema as a definition, so that server-side apply, JSON and discovery treat custom resources as all others.

use std::collections::BTreeMap;
use std::sync::Arc;

use keelson_machinery::gvk::Name;

use super::{Kind, Structural};
use crate::types::{self, FieldDef, MapType, Shape, TypeDef, TypeRef};

/// The definition of a custom resource; `name` as OpenAPI publishes it: `com.example.stable.v1.CronTab`.
pub fn definition(name: Name, schema: Arc<Structural>) -> TypeDef {
    let mut def = object(name, &schema, schema.preserve_unknown);
    def.custom = Some(schema);
    def
}

/// `is_open` says that this schema or one above it preserves unknown fields. Upstream's apply then accepts them at any depth,
/// although they are pruned afterwards.
fn object(name: Name, schema: &Structural, is_open: bool) -> TypeDef {
    let mut fields = Vec::with_capacity(schema.properties.len() + 3);
    if schema.embedded {
        fields.push(FieldDef::new("kind", Shape::String));
        fields.push(FieldDef::new("apiVersion", Shape::String));
        fields.push(FieldDef::new("metadata", Shape::Object(types::object_meta())));
    }
    let known = fields.len();
    let mut map_values = BTreeMap::new();
    for (field, schema) in &schema.properties {
        if fields[..known].iter().all(|own| own.name != *field) {
            let field = field_of(field, shape(&name, field, schema, is_open), schema);
            let values = values_of(&field.shape, schema);
            map_values.extend(values.map(|values| (field.name.clone(), values)));
            fields.push(field);
        }
    }
    let mut def = TypeDef::new(name, schema.embedded, fields);
    def.map_values = map_values;
    def.preserve_unknown = is_open || schema.additional.is_some();
    def
}

/// The values of a map and of the maps within it, each as a field, if one has a way to merge that the map's field cannot tell.
fn values_of(shape: &Shape, schema: &Structural) -> Option<Vec<FieldDef>> {
    let levels = std::iter::successors(Some((shape, schema)), |(shape, schema)| match shape {
        Shape::Map(value) => Some((&**value, schema.additional.as_deref()?)),
        _ => None,
    });
    let values = levels.skip(1);
    let is_marked = |(depth, (_, value)): (usize, (_, &Structural))| {
        value.list_type.is_some() || depth > 0 && value.map_type.is_some()
    };
    let is_needed = values.clone().enumerate().any(is_marked);
    is_needed.then(|| {
        values
            .map(|(shape, value)| field_of("", shape.clone(), value))
            .collect()
    })
}

fn field_of(name: &str, shape: Shape, schema: &Structural) -> FieldDef {
    let mut field = FieldDef::new(name.to_owned(), shape);
    // Empty values are values: nothing is left out.
    field.pointer = true;
    field.list_type = schema.list_type;
    field.map_keys = schema.map_keys.iter().cloned().map(Name::from).collect();
    field.map_type = schema.map_type;
    let item = schema.items.as_deref().or(schema.additional.as_deref());
    field.item_atomic = item.is_some_and(|item| item.map_type == Some(MapType::Atomic));
    field.default.clone_from(&schema.default);
    field
}

fn shape(owner: &str, name: &str, schema: &Structural, is_open: bool) -> Shape {
    let is_open = is_open || schema.preserve_unknown;
    let below = |item: &Structural| Box::new(shape(owner, name, item, is_open));
    if schema.int_or_string {
        return Shape::IntOrString;
    }
    match schema.kind {
        Some(Kind::String) => Shape::String,
        Some(Kind::Boolean) => Shape::Bool,
        Some(Kind::Integer) => Shape::Int64,
        Some(Kind::Number) => Shape::Double,
        Some(Kind::Array) => Shape::List(
            schema
                .items
                .as_deref()
                .map_or_else(|| Box::new(Shape::Any), below),
        ),
        _ => match &schema.additional {
            Some(item) if schema.properties.is_empty() => Shape::Map(below(item)),
            None if schema.properties.is_empty() && !schema.embedded => Shape::Any,
            _ => {
                let def = object(format!("{owner}.{name}").into(), schema, is_open);
                Shape::Object(TypeRef::Made(Arc::new(def)))
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ListType;
    use serde_json::json;

    #[test]
    fn lists_and_maps_keep_their_types() {
        let schema = json!({"type": "object", "properties": {
        "metadata": {"type": "object"},
        "spec": {"type": "object", "properties": {
            "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port"],
                "items": {"type": "object", "properties": {"port": {"type": "integer"}}}},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
            "limits": {"type": "object", "additionalProperties": {"x-kubernetes-int-or-string": true}},
        }}}});
        let schema = Arc::new(Structural::of_resource(&schema, true));
        let def = definition("com.example.v1.Foo".into(), schema);
        let names: Vec<&str> = def.fields.iter().map(|field| &*field.name).collect();
        assert_eq!(names, ["kind", "apiVersion", "metadata", "spec"]);
        assert!(def.has_status());
        let ports = types::shape_at(&def, &["spec"]).and_then(Shape::object).unwrap();
        let field = ports.field("ports").unwrap();
        assert_eq!(
            (field.list_type, &field.map_keys[..]),
            (Some(ListType::Map), &["port".into()][..])
        );
        assert!(matches!(ports.field("free").unwrap().shape, Shape::Any));
        assert!(matches!(ports.field("limits").unwrap().shape, Shape::Map(_)));
    }
}
