//! The steps most kinds' strategies share: status kept or dropped, generation, selectable metadata.

use keelson_machinery::{Cursor, FieldErrors, Value};

use crate::check::NameRule;
use crate::kind::{Kind, Name, Subresource};
pub(crate) use crate::selectable::{convert_field_label, metadata_fields};
use crate::{equal, metadata, set};

/// Kinds whose name rule does not apply to a `generateName` that an update changes.
#[rustfmt::skip]
const LENIENT_UPDATES: &[&str] = &[
    "CSIDriver", "CronJob", "DaemonSet", "Deployment", "DeviceTaintRule", "Event", "HorizontalPodAutoscaler", "Lease",
    "PodTemplate", "PriorityClass", "ReplicaSet", "ResourceQuota", "ResourceSlice", "Service", "ServiceCIDR",
    "StatefulSet",
];

/// Kinds whose name rule applies only to the generated name, and never to `generateName` itself.
const LENIENT_PREFIXES: &[&str] = &["DeviceClass", "ReplicationController"];

/// Metadata of a create or an update of a built-in kind, by its scope and its rule of names.
pub fn metadata_errors(kind: &dyn Kind, new: &Value, old: Option<&Value>, rule: NameRule) -> FieldErrors {
    let is_lenient = old.is_some() && LENIENT_UPDATES.contains(&&*kind.info().kind);
    let rule = if is_lenient {
        metadata::path_segment_name
    } else {
        rule
    };
    let mut e = metadata::validate(new, old, kind.info().namespaced, rule);
    if LENIENT_PREFIXES.contains(&&*kind.info().kind) {
        e.0.retain(|error| error.field != "metadata.generateName");
        let old = old.unwrap_or(&Value::Null);
        metadata::changed_prefix(&mut e, new, old, metadata::path_segment_name);
    }
    metadata::added_finalizers(&mut e, new, old);
    e
}

/// For kinds whose rules do not cover metadata: a create reports its errors only if the `rest` is valid.
pub(crate) fn metadata_last(
    mut metadata: FieldErrors,
    rest: FieldErrors,
    old: Option<&Value>,
) -> FieldErrors {
    if old.is_none() && !rest.is_empty() {
        return rest;
    }
    metadata.extend(rest);
    metadata
}

/// A create starts without status and, where the kind counts generations, at 1.
pub fn start(obj: &mut Value) {
    set::remove(obj, "status");
    first_generation(obj);
}

/// The generation of a new object.
pub fn first_generation(obj: &mut Value) {
    set::put(set::object(obj, "metadata"), "generation", 1);
}

/// A plain update keeps the status and counts the generation up when the spec changed.
pub fn keep_status_and_count(new: &mut Value, old: &Value) {
    set::copy(new, old, "status");
    count_generation(new, old, &["spec"]);
}

/// The next generation where any of the fields changed, else the old one: clients cannot set it.
pub fn count_generation(new: &mut Value, old: &Value, fields: &[&str]) {
    set_generation(
        new,
        old,
        fields.iter().any(|field| !equal::same_field(new, old, field)),
    );
}

/// Keeps the stored generation, or increments it if the object has `changed`.
pub fn set_generation(new: &mut Value, old: &Value, changed: bool) {
    let before = old["metadata"]["generation"].as_i64();
    let metadata = set::object(new, "metadata");
    match (changed, before) {
        (true, before) => set::put(metadata, "generation", before.unwrap_or(0).saturating_add(1)),
        (false, Some(before)) => set::put(metadata, "generation", before),
        (false, None) => drop(set::remove(metadata, "generation")),
    }
}

/// The status subresource of most kinds: everything but the status comes from the old object; metadata may
/// change except for what the kind protects.
pub struct Status {
    /// Top-level fields put back from the old object.
    pub kept: &'static [&'static str],
    /// Metadata fields put back from the old object.
    pub kept_metadata: &'static [&'static str],
    /// Errors of the status itself, beside the metadata's.
    pub validate: fn(&Value, &Value, &mut FieldErrors),
}

/// A status without rules, under an unchanged spec and unchanged labels.
pub const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: &[],
    validate: |_, _, _| {},
};

/// For a status that cannot change metadata.
pub const USER_METADATA: &[&str] = &[
    "labels",
    "annotations",
    "finalizers",
    "ownerReferences",
    "deletionTimestamp",
];
/// For a status that ignores all metadata in the request.
pub const ALL_METADATA: &[&str] = &[
    "labels",
    "annotations",
    "finalizers",
    "ownerReferences",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generateName",
    "uid",
];

impl Subresource for Status {
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        for field in self.kept {
            set::copy(new, old, field);
        }
        let none = Value::Null;
        let old_metadata = old.get("metadata").unwrap_or(&none);
        for field in self.kept_metadata {
            set::copy(set::object(new, "metadata"), old_metadata, field);
        }
        set::copy(set::object(new, "metadata"), old_metadata, "generation");
    }

    fn validate(&self, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = metadata::validate_update(new, old);
        if new["kind"] != "CronJob" {
            metadata::added_finalizers(&mut errors, new, Some(old));
        }
        (self.validate)(new, old, &mut errors);
        errors
    }

    /// Services and Ingresses have load balancer addresses in their status.
    fn warnings(&self, new: &Value, _old: &Value) -> Vec<String> {
        let mut out = Vec::new();
        for ingress in Cursor::root(new)
            .child("status")
            .child("loadBalancer")
            .child("ingress")
            .items()
        {
            crate::warnings::ip(
                &mut out,
                &Cursor::at(&ingress.value()["ip"], ingress.path().clone()),
            );
        }
        out
    }
}

/// The metadata fields, and the strings at the paths that the kind's selectable fields name.
pub(crate) fn text_fields(kind: &dyn Kind, obj: &Value) -> Vec<(Name, String)> {
    let mut fields = metadata_fields(obj, kind.info().namespaced);
    for name in kind.selectable_field_names() {
        let value = name.split('.').fold(obj, |value, step| &value[step]);
        fields.push((name.clone(), value.as_str().unwrap_or("").to_owned()));
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn generation_counts_spec_changes_only() {
        let old = json!({"metadata": {"generation": 3}, "spec": {"a": 1}, "status": {"x": 1}});
        let mut new = json!({"metadata": {"generation": 9, "labels": {"a": "b"}}, "spec": {"a": 1}});
        keep_status_and_count(&mut new, &old);
        assert_eq!(
            (&new["metadata"]["generation"], &new["status"]),
            (&json!(3), &json!({"x": 1}))
        );
        new["spec"]["a"] = 2.into();
        keep_status_and_count(&mut new, &old);
        assert_eq!(new["metadata"]["generation"], 4);
    }

    #[test]
    fn unknown_field_labels() {
        assert_eq!(
            convert_field_label(&[], "spec.x").unwrap_err(),
            "\"spec.x\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
        );
        assert_eq!(
            convert_field_label(&["type".into()], "spec.x").unwrap_err(),
            "field label not supported: spec.x"
        );
    }
}
