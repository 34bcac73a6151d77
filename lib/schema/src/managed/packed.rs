//! Objects whose field sets stay text.
//!
//! The `fieldsV1` of `metadata.managedFields` are more than half of an object's nodes, and most writes change none of
//! them. In a packed object each is one string: a mark, then its compact JSON. Such an object is encoded with
//! [`to_vec`], and must be unpacked before a client, a webhook or an expression sees it.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::LazyLock;

use serde_json::Value;

use crate::json;
use crate::types::{Shape, TypeDef};

/// The text after it is written out as JSON. It is random, so that no client can send a string that has it.
static MARK: LazyLock<String> = LazyLock::new(|| format!("\0{:016x}:", RandomState::new().hash_one(0)));
const PATH: [&str; 3] = ["metadata", "managedFields", "fieldsV1"];

/// The packed form of a field set's compact JSON.
pub(super) fn of_text(text: &str) -> Value {
    Value::String([MARK.as_str(), text].concat())
}

/// The JSON of a packed field set.
pub(super) fn text_of(fields: &Value) -> Option<&str> {
    fields.as_str()?.strip_prefix(MARK.as_str())
}

fn field_sets(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    let entries = object
        .get_mut(PATH[0])
        .and_then(|metadata| metadata.get_mut(PATH[1]));
    let entries = entries.and_then(Value::as_array_mut).into_iter().flatten();
    entries.filter_map(|entry| entry.get_mut(PATH[2]))
}

/// Parses compact JSON into a packed object. `sets` are the places of all its field sets, in order.
///
/// Returns `None` if the text is no JSON, or has other field sets.
pub fn parse(text: &[u8], sets: &[Range<usize>]) -> Option<Value> {
    let (mut short, mut from) = (Vec::with_capacity(text.len()), 0);
    for set in sets {
        short.extend_from_slice(text.get(from..set.start)?);
        short.push(b'0');
        from = set.end;
    }
    short.extend_from_slice(text.get(from..)?);
    let (mut object, mut sets) = (serde_json::from_slice(&short).ok()?, sets.iter());
    for place in field_sets(&mut object) {
        *place = of_text(std::str::from_utf8(text.get(sets.next()?.clone())?).ok()?);
    }
    sets.next().is_none().then_some(object)
}

/// Packs an object that is not packed. Whatever stands in the place of a field set is encoded again as it was.
pub fn pack(object: &mut Value) {
    for fields in field_sets(object) {
        *fields = of_text(&String::from_utf8_lossy(&json::to_vec_untyped(fields)));
    }
}

/// Turns the packed field sets of an object into trees.
pub fn unpack(object: &mut Value) {
    for fields in field_sets(object) {
        if let Some(text) = text_of(fields) {
            *fields = serde_json::from_str(text).unwrap_or_default();
        }
    }
}

/// As [`json::to_vec`], for an object that may be packed.
pub fn to_vec(object: &Value, def: &TypeDef) -> Vec<u8> {
    let mut out = Vec::with_capacity(4096);
    write_object(&mut out, object, def, &PATH);
    out
}

/// `path` leads from this object to the field sets. Those of an embedded template are a client's, and never packed.
fn write_object(out: &mut Vec<u8>, object: &Value, def: &TypeDef, path: &[&str]) {
    json::write_fields(out, object, def, |out, field, value| match path.split_first() {
        Some((name, rest)) if field.name == *name => write_value(out, value, &field.shape, rest),
        _ => json::write_shape(out, value, &field.shape),
    });
}

fn write_value(out: &mut Vec<u8>, value: &Value, shape: &Shape, path: &[&str]) {
    match (shape, value, text_of(value)) {
        (_, _, Some(text)) if path.is_empty() => out.extend_from_slice(text.as_bytes()),
        (Shape::Object(def), ..) => write_object(out, value, def, path),
        (Shape::List(item), Value::Array(items), _) => {
            json::write_items(out, items, |out, value| write_value(out, value, item, path));
        }
        _ => json::write_shape(out, value, shape),
    }
}

#[cfg(test)]
mod tests {
    use keelson_machinery::GroupVersionKind;
    use serde_json::json;

    use super::*;

    fn deployment() -> &'static TypeDef {
        crate::types::of_kind(&GroupVersionKind::new("apps", "v1", "Deployment")).unwrap()
    }

    #[test]
    fn packing_changes_no_encoded_byte() {
        let forged = of_text("{ },\n");
        let entries =
            json!([{"fieldsV1": {"f:<a>": {}}, "manager": "m"}, {"manager": "n"}, {"fieldsV1": forged}]);
        let template = json!({"metadata": {"managedFields": [{"fieldsV1": forged}]}});
        let tree =
            json!({"metadata": {"name": "a", "managedFields": entries}, "spec": {"template": template}});
        let mut object = tree.clone();
        pack(&mut object);
        assert!(object["metadata"]["managedFields"][0]["fieldsV1"].is_string());
        assert_eq!(to_vec(&object, deployment()), json::to_vec(&tree, deployment()));
        unpack(&mut object);
        assert_eq!(object, tree);
    }

    #[test]
    fn encodes_a_clients_string_as_text_without_packing() {
        let object = json!({"metadata": {"managedFields": [{"fieldsV1": "\0packed:{}"}]}});
        assert_eq!(to_vec(&object, deployment()), json::to_vec(&object, deployment()));
    }

    #[test]
    fn parses_only_with_the_places_of_all_field_sets() {
        let text = br#"{"metadata":{"managedFields":[{"fieldsV1":{"f:a":{}}},{"fieldsV1":"b"}]}}"#;
        let object = parse(text, &[42..52, 66..69]).unwrap();
        assert_eq!(to_vec(&object, deployment()), text);
        assert_eq!(parse(text, std::slice::from_ref(&(42..52))), None);
        assert_eq!(parse(text, &[42..52, 66..99]), None);
    }
}
