//! Prunes the default values of a schema, so that defaulting adds no field that pruning would remove.

use keelson_schema::structural::Structural;
use keelson_schema::{decode, types};

/// The depth of the recursion is the schema's, which the JSON parser bounds.
pub(super) fn prune(schema: &mut Structural) {
    if let Some(mut default) = schema.default.take() {
        decode::prune(&mut default, schema);
        schema.default = Some(default);
    }
    for (name, field) in &mut schema.properties {
        match schema.embedded && name == "metadata" {
            true => prune_metadata(field),
            false => prune(field),
        }
    }
    for element in [&mut schema.items, &mut schema.additional].into_iter().flatten() {
        prune(element);
    }
}

/// A resource's metadata has the fields of `ObjectMeta`, whatever its schema declares.
fn prune_metadata(schema: &mut Structural) {
    let def = types::object_meta();
    schema.properties.retain(|name, _| def.field(name).is_some());
    if let Some(default) = &mut schema.default {
        // The validation of the CRD has refused values of a wrong type.
        _ = decode::normalize(default, &def);
    }
}
