//! Lets unchanged manifests apply to objects stored by Keelson 0.1.0.
//!
//! That version stored `1.2Gi` as `1288490189` and `1.234` as `1234m`; upstream stores `1288490188800m` and `1.234`.
//! Taking the new form as a change would roll workloads and fail on immutable fields.

use keelson_machinery::{Quantity, Value};
use keelson_schema::types::{Shape, TypeDef};

/// Keeps each stored quantity that is what 0.1.0 made of the quantity in `new`.
pub fn keep_stored_quantities(new: &mut Value, old: &Value, def: &TypeDef) {
    if def.custom.is_some() {
        return;
    }
    // If anything else in the resources changes, a kept request could exceed a new limit.
    let sent = (def.go_name() == "ResourceRequirements").then(|| new.clone());
    for field in def.fields.iter().filter(|field| field.name != "metadata") {
        let name: &str = &field.name;
        if let Some(value) = new.get_mut(name) {
            keep(value, &old[name], &field.shape, name);
        }
    }
    if let Some(sent) = sent
        && *new != *old
    {
        *new = sent;
    }
}

fn keep(new: &mut Value, old: &Value, shape: &Shape, name: &str) {
    if old.is_null() || *new == *old {
        return;
    }
    match shape {
        Shape::Object(def) => keep_stored_quantities(new, old, def),
        Shape::List(inner) => {
            for (index, item) in new.as_array_mut().into_iter().flatten().enumerate() {
                keep(item, &old[index], inner, name);
            }
        }
        Shape::Map(inner) => {
            for (key, item) in new.as_object_mut().into_iter().flatten() {
                keep(item, &old[key.as_str()], inner, key);
            }
        }
        Shape::Quantity if is_earlier_form(new, old, name) => *new = old.clone(),
        _ => {}
    }
}

fn is_earlier_form(new: &Value, old: &Value, name: &str) -> bool {
    let Some(amount) = Quantity::from_json(new) else {
        return false;
    };
    let counts_bytes = ["memory", "storage", "sizeLimit"]
        .iter()
        .any(|suffix| name.ends_with(suffix));
    let was_rounded = counts_bytes && amount.as_i64().is_none() && amount.value() > 1024;
    let is_stored = |form: Quantity| old.as_str() == Some(form.to_string().as_str());
    is_stored(amount) || was_rounded && is_stored(Quantity::from_bytes(amount.value()))
}

#[cfg(test)]
mod tests {
    use keelson_schema::types;
    use serde_json::json;

    use super::*;

    fn stateful_set(request: &str, limit: &str, storage: &str) -> Value {
        let resources = json!({"requests": {"memory": request}, "limits": {"memory": limit}});
        json!({"spec": {
            "template": {"spec": {"containers": [{"resources": resources}]}},
            "volumeClaimTemplates": [{"spec": {"resources": {"requests": {"storage": storage}}}}],
        }})
    }

    #[test]
    fn keeps_earlier_forms_and_applies_real_changes() {
        let def = types::of("apps", "v1", "StatefulSet").unwrap();
        let stored = stateful_set("1288490189", "2345M", "1288490189");
        let exact = Quantity::stored_text("1.2Gi").unwrap();
        let mut unchanged = stateful_set(&exact, "2.345G", &exact);
        keep_stored_quantities(&mut unchanged, &stored, def);
        assert_eq!(unchanged, stored);

        let sent = stateful_set(&exact, &exact, "2Gi");
        let mut changed = sent.clone();
        keep_stored_quantities(&mut changed, &stored, def);
        assert_eq!(changed, sent);
    }
}
