//! Enforces `--allow-privileged=false` on every container that the kind's schema can hold.

use keelson_machinery::{Cursor, FieldErrors, Value};
use keelson_schema::types::{FieldDef, Shape, TypeDef};

/// The security context of a container; a pod's own has nothing to refuse.
const CONTEXT: &str = "io.k8s.api.core.v1.SecurityContext";

/// Refuses every privileged container within the object, except those that the `stored` object has unchanged at the same place.
pub fn refuse(errors: &mut FieldErrors, object: &Value, stored: &Value, definition: &TypeDef) {
    if mentions_privileged(object) {
        walk(errors, &Cursor::root(object), stored, definition);
    }
}

/// Cheaper than [`walk`], which looks up every field of the schema and keeps its path.
fn mentions_privileged(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(key, value)| match value {
            Value::Bool(is_set) => *is_set && key == "privileged",
            _ => mentions_privileged(value),
        }),
        Value::Array(items) => items.iter().any(mentions_privileged),
        _ => false,
    }
}

fn walk(errors: &mut FieldErrors, at: &Cursor, stored: &Value, definition: &TypeDef) {
    if definition.name == CONTEXT {
        let privileged = at.child("privileged");
        if privileged.bool() == Some(true) {
            errors.forbidden(privileged.path(), "disallowed by cluster policy");
        }
        return;
    }
    let is_set = |field: &&FieldDef| field.shape.object().is_some() && !at.value()[&*field.name].is_null();
    for field in definition.fields.iter().filter(is_set) {
        let (value, stored) = (at.child(&field.name), &stored[&*field.name]);
        match &field.shape {
            Shape::Object(inner) => walk(errors, &value, stored, inner),
            Shape::List(item) => {
                if let Shape::Object(inner) = &**item {
                    // Containers are items of lists. One with another image or command is a new privileged program.
                    let items = value.items().enumerate();
                    for (index, item) in items.filter(|(index, item)| *item.value() != stored[index]) {
                        walk(errors, &item, &stored[index], inner);
                    }
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use keelson_schema::types;
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_are_found_in_every_kind_that_has_pods() {
        let container =
            |privileged: bool| json!({"name": "c", "securityContext": {"privileged": privileged}});
        let spec = json!({"initContainers": [container(false), container(true)], "containers": [container(true)],
            "securityContext": {"runAsUser": 0}});
        let job = json!({"spec": {"template": {"spec": spec}}});
        for (group, kind, object, at) in [
            ("", "Pod", json!({"spec": spec}), "spec"),
            ("apps", "Deployment", job.clone(), "spec.template.spec"),
            (
                "batch",
                "CronJob",
                json!({"spec": {"jobTemplate": job}}),
                "spec.jobTemplate.spec.template.spec",
            ),
        ] {
            let mut errors = FieldErrors::default();
            refuse(
                &mut errors,
                &object,
                &Value::Null,
                types::of(group, "v1", kind).unwrap(),
            );
            let fields: Vec<&str> = errors.0.iter().map(|error| &*error.field).collect();
            let wanted = ["initContainers[1]", "containers[0]"]
                .map(|container| format!("{at}.{container}.securityContext.privileged"));
            assert_eq!(fields, wanted, "{kind}");
        }
    }

    #[test]
    fn only_an_unchanged_stored_container_may_stay() {
        let pod = |image: &str, label: &str| {
            let container = json!({"name": "c", "image": image, "securityContext": {"privileged": true}});
            json!({"metadata": {"labels": {"a": label}}, "spec": {"containers": [container]}})
        };
        for (new, count) in [(pod("old", "new"), 0), (pod("new", "old"), 1)] {
            let mut errors = FieldErrors::default();
            refuse(
                &mut errors,
                &new,
                &pod("old", "old"),
                types::of("", "v1", "Pod").unwrap(),
            );
            assert_eq!(errors.0.len(), count, "{new}");
        }
    }
}
