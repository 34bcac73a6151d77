//! Metadata rules for every create and update (upstream's `rest.BeforeCreate` and `rest.BeforeUpdate`).

use std::collections::HashSet;

use keelson_machinery::{FieldErrors, GroupKind, Path, Status, Value, meta};
use keelson_schema::managed;

use super::Target;
pub use crate::registry::metadata::{fill_metadata, is_finished, is_held, is_namespace, keep_metadata};
use crate::registry::{Backend, hooks};
use crate::request::context::Context;

/// Checks the namespace against the path's, and sets it.
///
/// # Errors
/// 400 where they differ.
pub fn place(object: &mut Value, target: &Target) -> Result<(), Status> {
    if !target.served.info.namespaced {
        let namespace = meta::namespace(object);
        if !namespace.is_empty() {
            // Upstream drops it for cluster-scoped kinds.
            meta::of_mut(object).remove("namespace");
        }
        return Ok(());
    }
    match meta::namespace(object) {
        "" => meta::set_str(object, "namespace", &target.namespace),
        own if own == target.namespace => {}
        _ => {
            return Err(Status::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }
    }
    Ok(())
}

/// Checks the name against the path's, and sets it.
///
/// # Errors
/// 400 where they differ.
pub fn name(object: &mut Value, target: &Target) -> Result<(), Status> {
    match meta::name(object) {
        "" => meta::set_str(object, "name", &target.name),
        own if own == target.name => {}
        own => {
            return Err(Status::bad_request(format!(
                "the name of the object ({own}) does not match the name on the URL ({})",
                target.name
            )));
        }
    }
    Ok(())
}

/// Checks the namespace and the name, which must be present, against the path's.
pub(super) fn check_identity(object: &mut Value, target: &Target) -> Result<(), Status> {
    place(object, target)?;
    if meta::name(object).is_empty() {
        return Err(Status::bad_request(format!(
            "the name of the object ({} based on URL) was undeterminable: name must be provided",
            target.name
        )));
    }
    name(object, target)
}

/// Converts a request's object to the cached version, defaults it and removes repeated owner references.
pub(super) fn normalize(context: &mut Context, target: &Target, object: &mut Value) {
    if let Some(conversion) = &target.served.conversion {
        (conversion.to_hub)(object);
    }
    target.served.kind.set_defaults(object);
    if let Some(warning) = keelson_kinds::metadata::dedup_owner_references(object) {
        context.warn(warning);
    }
}

/// Removes the owner references that a patch or a mutating webhook repeated, with a warning.
pub(super) fn dedup_admitted_owners(context: &mut Context, object: &mut Value) {
    if let Some(warning) = keelson_kinds::metadata::dedup_owner_references(object) {
        context.warn(warning.replacen(';', " after mutating admission happens;", 1));
    }
}

/// Simulates the allocations of an invalid object, and returns whether that changed it.
///
/// Upstream allocates a Service's addresses and ports after it has checked the addresses, but before the rest. A failed
/// allocation therefore hides the other errors, and those can name allocated ports.
pub(super) async fn simulate_allocation(
    backend: &Backend,
    target: &Target,
    new: &mut Value,
    old: Option<&Value>,
    refusal: &Status,
) -> Result<bool, Status> {
    let causes = refusal.details["causes"].as_array().into_iter().flatten();
    let mut fields = causes.filter_map(|cause| cause["field"].as_str());
    if !target.subresource.is_empty()
        || fields.any(|field| field.starts_with("spec.clusterIP") || field.starts_with("spec.ipFamil"))
    {
        return Ok(false);
    }
    let before = new["spec"]["ports"].clone();
    let simulated = hooks::of(&target.served.hub)
        .reserve(backend, new, old, true)
        .await?;
    simulated.release(backend).await;
    Ok(before != new["spec"]["ports"])
}

/// Drops the fields of disabled features, with a warning.
pub(super) fn drop_disabled(context: &mut Context, target: &Target, new: &mut Value, old: Option<&Value>) {
    if target.served.def.custom.is_none() {
        for warning in keelson_kinds::gated::drop_disabled(new, old) {
            context.warn(warning);
        }
    }
}

/// A name out of `generateName`: the prefix, cut to 58 bytes, and five letters that spell no words.
pub fn generate_name(prefix: &str, random: &mut impl rand::Rng) -> String {
    const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let end = (0..=prefix.len().min(58))
        .rev()
        .find(|at| prefix.is_char_boundary(*at))
        .unwrap_or(0);
    let mut name = prefix[..end].to_owned();
    for _ in 0..5 {
        name.push(char::from(LETTERS[random.random_range(0..LETTERS.len())]));
    }
    name
}

/// The resourceVersion an update was made on, against the stored one.
///
/// # Errors
/// 409, or 422 where the kind wants a version and none was given.
pub fn check_version(object: &Value, old: &Value, target: &Target) -> Result<(), Status> {
    let resource = target.served.group_resource();
    let (version, stored) = (meta::resource_version(object), meta::resource_version(old));
    if version.is_empty() || version == "0" {
        if !target.served.kind.unconditional_update() {
            let mut errors = FieldErrors::default();
            errors.invalid(
                &Path::new("metadata").child("resourceVersion"),
                0,
                "must be specified for an update",
            );
            return Err(Status::invalid(
                &GroupKind {
                    group: resource.group,
                    kind: resource.resource,
                },
                &target.name,
                &errors,
            ));
        }
    } else if version.parse::<u64>().is_err() {
        return Err(Status::new(
            500,
            "",
            format!("strconv.ParseUint: parsing {version:?}: invalid syntax"),
            Value::Null,
        ));
    } else if version != stored {
        return Err(Status::modified(&resource, &target.name));
    }

    Ok(())
}

/// Puts back the old times in managedFields where nothing else changed, so that a write of the same is no write.
pub fn ignore_managed_times(object: &mut Value, old: &Value) {
    let (new_fields, old_fields) = (
        &object["metadata"]["managedFields"],
        &old["metadata"]["managedFields"],
    );
    if new_fields == old_fields {
        return;
    }
    let (Some(new_list), Some(old_list)) = (new_fields.as_array(), old_fields.as_array()) else {
        return;
    };
    // Entries are sorted by time, so a new time can also move one.
    fn untimed(entry: &Value) -> [&Value; 6] {
        [
            "manager",
            "operation",
            "apiVersion",
            "fieldsType",
            "subresource",
            "fieldsV1",
        ]
        .map(|field| &entry[field])
    }
    let same_but_times = || {
        new_list.iter().map(untimed).collect::<HashSet<_>>()
            == old_list.iter().map(untimed).collect::<HashSet<_>>()
    };
    if managed::same_but_for_owners(object, old) && same_but_times() {
        let kept = old_fields.clone();
        meta::set(object, "managedFields", kept);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn generated_names_keep_the_prefix_and_fit() {
        let mut random = rand::rng();
        let name = generate_name("web-", &mut random);
        assert!(name.starts_with("web-") && name.len() == 9, "{name}");
        assert_eq!(generate_name(&"x".repeat(80), &mut random).len(), 63);
    }

    #[test]
    fn an_update_cannot_touch_what_the_server_owns() {
        let old = json!({"metadata": {"uid": "u", "creationTimestamp": "t", "generation": 3}});
        let mut new = json!({"metadata": {"uid": "x", "deletionTimestamp": "d", "generation": 9}});
        keep_metadata(&mut new, &old);
        assert_eq!(new, old);
    }

    #[test]
    fn a_new_time_alone_is_no_change() {
        let entry = |time: &str, manager: &str| json!({"manager": manager, "time": time, "fieldsV1": {}});
        let object = |time: &str, manager: &str, data: i32| {
            json!({"metadata": {"managedFields": [entry(time,
                manager)]}, "data": data})
        };
        let old = object("1", "a", 1);
        for (mut new, same) in [
            (object("2", "a", 1), true),
            (object("2", "b", 1), false),
            (object("2", "a", 2), false),
        ] {
            ignore_managed_times(&mut new, &old);
            assert_eq!(new == old, same, "{new}");
        }
    }

    #[test]
    fn an_object_is_finished_when_nothing_holds_it() {
        for (object, finished) in [
            (json!({"metadata": {"deletionTimestamp": "t"}}), true),
            (
                json!({"metadata": {"deletionTimestamp": "t", "finalizers": ["a"]}}),
                false,
            ),
            (
                json!({"metadata": {"deletionTimestamp": "t", "deletionGracePeriodSeconds": 30}}),
                false,
            ),
            (
                json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"deletionTimestamp": "t"},
                    "spec": {"finalizers": ["kubernetes"]}}),
                false,
            ),
            (json!({"metadata": {}}), false),
        ] {
            assert_eq!(is_finished(&object), finished, "{object}");
        }
    }

    #[test]
    fn entries_reordered_by_time_are_no_change() {
        let object = |entries: [(&str, &str); 2]| {
            let entries = entries.map(|(manager, time)| json!({"manager": manager, "time": time}));
            json!({"metadata": {"managedFields": entries}})
        };
        let (old, mut new) = (object([("a", "1"), ("b", "2")]), object([("b", "2"), ("a", "3")]));
        ignore_managed_times(&mut new, &old);
        assert_eq!(new, old);
    }
}
