//! Semantic equality of API values, as upstream compares its typed objects.

use keelson_machinery::{Quantity, meta};
use keelson_schema::types::{self, Shape, TypeDef};
use serde_json::Value;

use crate::cells::list;
use crate::set::is_zero;

/// Equal where absent, `null`, `""`, `[]` and `{}` count as the same; used to see whether a spec changed.
pub fn same(a: &Value, b: &Value) -> bool {
    compare(a, b, &is_empty)
}

/// Equal where also `0` and `false` count as absent: Go clients drop such plain fields when they write an
/// object back, which must not be taken for a change of an immutable field.
pub fn unchanged(a: &Value, b: &Value) -> bool {
    compare(a, b, &is_zero)
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Bool(_) | Value::Number(_) => false,
        other => is_zero(other),
    }
}

fn compare(a: &Value, b: &Value, unset: &dyn Fn(&Value) -> bool) -> bool {
    match (a, b) {
        (Value::Object(x), Value::Object(y)) => {
            x.iter().all(|(key, value)| match y.get(key) {
                Some(old) => compare(value, old, unset),
                None => unset(value),
            }) && y
                .iter()
                .filter(|(key, _)| !x.contains_key(*key))
                .all(|(_, value)| unset(value))
        }
        (Value::Array(x), Value::Array(y)) => {
            x.len() == y.len() && x.iter().zip(y).all(|(a, b)| compare(a, b, unset))
        }
        _ => a == b || (unset(a) && unset(b)),
    }
}

/// Compares two values of a definition below `io.k8s.api`, such as `core.v1.PodSpec`.
///
/// Quantities compare by value, and an optional field set to zero differs from an absent one.
pub fn same_as(definition: &str, a: &Value, b: &Value) -> bool {
    a == b
        || structs(
            a,
            b,
            types::by_name(&format!("io.k8s.api.{definition}")).expect("a definition of the table"),
        )
}

/// [`same_as`] for a top-level field of two versions of an object.
pub fn same_field(new: &Value, old: &Value, name: &str) -> bool {
    let version = meta::api_version(old);
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    match types::of(group, version, meta::kind(old)).and_then(|def| def.field(name)) {
        Some(field) => typed(&new[name], &old[name], &field.shape),
        None => same(&new[name], &old[name]),
    }
}

fn structs(a: &Value, b: &Value, def: &TypeDef) -> bool {
    def.fields.iter().all(|field| {
        let (a, b) = (&a[&*field.name], &b[&*field.name]);
        (!field.pointer || a.is_null() == b.is_null()) && typed(a, b, &field.shape)
    })
}

fn typed(a: &Value, b: &Value, shape: &Shape) -> bool {
    match (shape, a, b) {
        _ if a == b => true,
        (Shape::Object(def), ..) => structs(a, b, def),
        (Shape::List(item), ..) => {
            list(a).len() == list(b).len() && list(a).iter().zip(list(b)).all(|(a, b)| typed(a, b, item))
        }
        (Shape::Map(item), Value::Object(a), Value::Object(b)) => {
            a.len() == b.len()
                && a.iter()
                    .all(|(key, a)| b.get(key).is_some_and(|b| typed(a, b, item)))
        }
        (Shape::Quantity, ..) => {
            Quantity::from_json(a).unwrap_or_default() == Quantity::from_json(b).unwrap_or_default()
        }
        (Shape::Any, ..) => false,
        _ => is_zero(a) && is_zero(b),
    }
}

/// Compares two string maps, in which a key with an empty value counts.
pub fn same_map(a: &Value, b: &Value) -> bool {
    a == b || is_zero(a) && is_zero(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_counts_as_equal() {
        let table = [
            (json!({"a": []}), json!({}), true, true),
            (json!({"a": false}), json!({}), false, true),
            (json!({"a": {"b": 0}}), json!({"a": {}}), false, true),
            (json!({"a": 1}), json!({"a": 2}), false, false),
            (json!([1]), json!([1, 2]), false, false),
        ];
        for (a, b, is_same, is_unchanged) in table {
            assert_eq!(
                (same(&a, &b), unchanged(&a, &b)),
                (is_same, is_unchanged),
                "{a} {b}"
            );
            assert_eq!(
                (same(&b, &a), unchanged(&b, &a)),
                (is_same, is_unchanged),
                "{b} {a}"
            );
        }
    }

    #[test]
    fn typed_comparison_knows_quantities_and_optional_fields() {
        for (a, b, equal) in [
            (
                json!({"overhead": {"memory": "1Gi"}}),
                json!({"overhead": {"memory": "1073741824"}}),
                true,
            ),
            (
                json!({"nodeSelector": {"memory": "1k"}}),
                json!({"nodeSelector": {"memory": "1000"}}),
                false,
            ),
            (json!({"nodeSelector": {"role": ""}}), json!({}), false),
            (
                json!({"securityContext": {"runAsUser": 0}}),
                json!({"securityContext": {}}),
                false,
            ),
            (json!({"hostPID": false, "volumes": []}), json!({}), true),
        ] {
            assert_eq!(same_as("core.v1.PodSpec", &a, &b), equal, "{a} {b}");
        }
    }
}
