//! Compares pod templates by meaning, so that a different spelling or a new API default starts no rollout.

use std::cell::LazyCell;

use k8s_openapi::api::core::v1::PodSpec;
use keelson_rules::quantity::Quantity;
use serde_json::{Value, json};

/// Fields that hold quantities, directly or in a map.
const QUANTITIES: [&str; 5] = ["requests", "limits", "overhead", "sizeLimit", "divisor"];

/// A test of whether other pod specs mean the same as `ours`, which it converts to JSON at most once.
pub fn same_spec_as(ours: Option<&PodSpec>) -> impl Fn(Option<&PodSpec>) -> bool {
    fn images(spec: Option<&PodSpec>) -> impl Iterator<Item = &Option<String>> {
        spec.into_iter()
            .flat_map(|spec| &spec.containers)
            .map(|container| &container.image)
    }
    let json = LazyCell::new(move || json!(ours));
    // Most revisions differ in an image, which is cheap to see.
    move |theirs: Option<&PodSpec>| {
        theirs == ours || (images(theirs).eq(images(ours)) && same(&json!(theirs), &json))
    }
}

/// Whether two JSON templates mean the same.
pub fn same(a: &Value, b: &Value) -> bool {
    is_subset(a, b) && is_subset(b, a)
}

/// Whether `whole` differs from `part` only by additional fields.
pub fn is_subset(part: &Value, whole: &Value) -> bool {
    contained(part, whole, "", false)
}

/// Whether `field` holds references whose empty name upstream omits, whereas k8s-openapi writes it.
fn holds_references(field: &str) -> bool {
    matches!(field, "imagePullSecrets" | "configMap" | "secret") || field.ends_with("Ref")
}

/// Rewrites the empty fields in the `value` of `field` as upstream writes them, because it compares revisions by bytes.
pub(crate) fn spell_like_upstream(value: &mut Value, field: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| spell_like_upstream(item, field)),
        Value::Object(fields) => {
            if holds_references(field) {
                fields.retain(|name, value| name != "name" || value != "");
            }
            let never_omitted = match field {
                "projected" => Some("sources"),
                "dataSource" | "dataSourceRef" => Some("apiGroup"),
                _ => None,
            };
            if let Some(name) = never_omitted {
                fields.entry(name).or_insert(Value::Null);
            }
            fields
                .iter_mut()
                .for_each(|(name, value)| spell_like_upstream(value, name));
        }
        _ => {}
    }
}

/// `field` is the name of the field that holds the two values.
fn contained(part: &Value, whole: &Value, field: &str, is_quantity: bool) -> bool {
    match (part, whole) {
        (Value::Null, _) => true,
        (Value::Array(items), Value::Null) => items.is_empty(),
        (Value::Object(fields), Value::Object(_)) => fields.iter().all(|(name, value)| {
            let is_quantity = is_quantity || QUANTITIES.contains(&name.as_str());
            (name == "name" && value == "" && holds_references(field))
                || contained(value, &whole[name], name, is_quantity)
        }),
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| contained(a, b, field, false))
        }
        (Value::String(a), Value::String(b)) if is_quantity && a != b => {
            Quantity::parse(a).is_ok_and(|a| Quantity::parse(b) == Ok(a))
        }
        _ => part == whole,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quantities_compare_by_value() {
        let with = |field: &str, size: &str| json!({"containers": [{field: {"memory": size}}]});
        assert!(same(&with("limits", "1Gi"), &with("limits", "1073741824")));
        assert!(!same(&with("limits", "1Gi"), &with("limits", "1G")));
        assert!(!same(&with("env", "1Gi"), &with("env", "1073741824")));
        assert!(same(&json!({"creationTimestamp": null}), &json!({})));
    }

    #[test]
    fn empty_name_is_absent_only_in_a_reference() {
        let is_absent = |field: &str| same(&json!({field: {"name": ""}}), &json!({field: {}}));
        assert_eq!(["secretRef", "nodeSelector"].map(is_absent), [true, false]);
        assert!(!same(
            &json!({"secretRef": {"name": ""}}),
            &json!({"secretRef": {"name": "a"}})
        ));
    }
}
