//! The status transitions of a CRD: names accepted, established, terminating.
//!
//! Each function returns the updated CRD, or `None` if nothing needs to change.

use std::collections::HashSet;
use std::sync::Arc;

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, meta, time};
use serde_json::json;

use super::approval::Approval;
use super::{ca_bundle, schema};
use crate::cells::list;
use crate::set;

/// Keeps a definition until its instances are gone.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

/// The only annotation that these transitions read.
pub const APPROVAL: &str = super::approval::ANNOTATION;

/// Whether a condition holds.
pub fn is_true(definition: &Value, condition: &str) -> bool {
    list(&definition["status"]["conditions"])
        .iter()
        .any(|one| one["type"] == condition && one["status"] == "True")
}

/// Whether its instances are served: one that was established stays so when its new names are refused.
pub fn is_served(definition: &Value) -> bool {
    is_true(definition, "NamesAccepted") || is_true(definition, "Established")
}

/// Accepts the names that are free in the group. The definition's own names cannot move to another of its fields.
pub fn named(definition: &Value, all: &[Arc<Value>], now: Timestamp) -> Option<Value> {
    let wanted = &definition["spec"]["names"];
    let accepted = &definition["status"]["acceptedNames"];
    let used = Used::in_group(definition, all);
    let mut names = accepted.clone();
    let mut refusal = None;
    for (field, reason, taken) in [
        ("plural", "PluralConflict", &used.resources),
        ("singular", "SingularConflict", &used.resources),
        ("shortNames", "ShortNamesConflict", &used.resources),
        ("kind", "KindConflict", &used.kinds),
        ("listKind", "ListKindConflict", &used.kinds),
    ] {
        let own = texts(&accepted[field]);
        let conflicts: Vec<String> = texts(&wanted[field])
            .into_iter()
            .filter(|name| !own.contains(name) && taken.contains(name))
            .map(|name| format!("{name:?} is already in use"))
            .collect();
        match conflicts.as_slice() {
            [] => set::copy(&mut names, wanted, field),
            [one] => refusal = Some((reason, one.clone())),
            many => refusal = Some((reason, format!("[{}]", many.join(", ")))),
        }
    }
    set::copy(&mut names, wanted, "categories");
    let mut new = definition.clone();
    let status = set::object(&mut new, "status");
    set::put(status, "acceptedNames", names);
    if let Some(approval) = Approval::of(definition) {
        let (state, reason, message) = approval.condition();
        put(
            status,
            "KubernetesAPIApprovalPolicyConformant",
            state,
            reason,
            &message,
            now,
        );
    }
    match &refusal {
        Some((reason, message)) => put(status, "NamesAccepted", "False", reason, message, now),
        None => put(
            status,
            "NamesAccepted",
            "True",
            "NoConflicts",
            "no conflicts found",
            now,
        ),
    }
    if !is_true(definition, "Established") {
        let (reason, message) = match refusal {
            Some(_) => ("NotAccepted", "not all names are accepted"),
            None if ca_bundle::check(definition).is_err() => {
                ("InvalidCABundle", "The conversion webhook CABundle is invalid")
            }
            None => ("Installing", ACCEPTED),
        };
        put(status, "Established", "False", reason, message, now);
    }
    (new != *definition).then_some(new)
}

const ACCEPTED: &str = "the initial names have been accepted";

/// Says that instances are served, once they are.
pub fn established(definition: &Value, now: Timestamp) -> Option<Value> {
    if !is_true(definition, "NamesAccepted")
        || is_true(definition, "Established")
        || ca_bundle::check(definition).is_err()
    {
        return None;
    }
    let mut new = definition.clone();
    let status = set::object(&mut new, "status");
    put(
        status,
        "Established",
        "True",
        "InitialNamesAccepted",
        ACCEPTED,
        now,
    );
    Some(new)
}

const NON_STRUCTURAL: &str = "NonStructuralSchema";
/// The most violations that the condition lists.
const VIOLATIONS_MAX: usize = 100;

/// Sets or removes the condition `NonStructuralSchema`. Only a CRD that was created as `v1beta1` can need it.
pub fn structure_checked(definition: &Value, now: Timestamp) -> Option<Value> {
    let problem = structure_problem(definition);
    if problem.is_none() && !is_non_structural(definition) {
        return None;
    }
    let mut new = definition.clone();
    let status = set::object(&mut new, "status");
    if let Some((holds, reason, message)) = problem {
        put(status, NON_STRUCTURAL, holds, reason, &message, now);
    } else if let Some(conditions) = status["conditions"].as_array_mut() {
        conditions.retain(|one| one["type"] != NON_STRUCTURAL);
    }
    (new != *definition).then_some(new)
}

/// Whether the CRD has the condition `NonStructuralSchema`.
pub fn is_non_structural(definition: &Value) -> bool {
    let conditions = list(&definition["status"]["conditions"]);
    conditions.iter().any(|one| one["type"] == NON_STRUCTURAL)
}

/// Whether an `openAPIV3Schema` is structural, and so can be published.
pub fn is_structural(root: &Value) -> bool {
    let root = Cursor::root(root);
    schema::why_unreadable(&root).is_none() && schema::structural_errors(&root).is_empty()
}

/// The status, reason and message of the condition `NonStructuralSchema`.
fn structure_problem(definition: &Value) -> Option<(&'static str, &'static str, String)> {
    let mut e = FieldErrors::default();
    let spec = Cursor::root(definition).child("spec");
    let preserve = spec.child("preserveUnknownFields");
    if preserve.bool() == Some(true) {
        e.invalid(preserve.path(), true, "must be false");
    }
    for version in spec.child("versions").items() {
        let root = version.child("schema").child("openAPIV3Schema");
        if root.is_absent() {
            continue;
        }
        if let Some(why) = schema::why_unreadable(&root) {
            let name = version.child("name").str();
            let message = format!("failed to check validation schema for version {name}: {why}");
            return Some(("Unknown", "StructuralError", message));
        }
        e.extend(schema::structural_errors(&root));
    }
    e.0.truncate(VIOLATIONS_MAX);
    (!e.is_empty()).then(|| ("True", "Violations", e.to_string()))
}

/// The definition as the first request to delete it leaves it.
pub(super) fn marked_for_deletion(definition: &Value, now: Timestamp) -> Value {
    let mut new = definition.clone();
    if meta::finalizers(definition).all(|finalizer| finalizer != CLEANUP) {
        let finalizers = meta::finalizers(definition).chain([CLEANUP]).map(Value::from);
        let finalizers: Vec<Value> = finalizers.collect();
        meta::set(&mut new, "finalizers", finalizers.into());
    }
    put(
        set::object(&mut new, "status"),
        "Terminating",
        "True",
        "InstanceDeletionPending",
        "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
        now,
    );
    new
}

/// Whether its instances are to be deleted.
pub fn is_cleaned_up(definition: &Value) -> bool {
    meta::deletion_timestamp(definition).is_some()
        && meta::finalizers(definition).any(|finalizer| finalizer == CLEANUP)
}

const DELETION_FAILED: &str = "InstanceDeletionFailed";
const DELETION_CHECK: &str = "InstanceDeletionCheck";

fn has_reason(definition: &Value, reason: &str) -> bool {
    let mut conditions = list(&definition["status"]["conditions"]).iter();
    conditions.any(|one| one["type"] == "Terminating" && one["reason"] == reason)
}

/// Says that its instances could not be deleted. Further failures change nothing.
pub fn cleaning_failed(definition: &Value, cause: &str, now: Timestamp) -> Option<Value> {
    let message = format!("could not issue all deletes: {cause}");
    delayed(definition, DELETION_FAILED, &message, now)
}

/// Says that instances remain after the usual time.
pub fn cleaning_overdue(definition: &Value, now: Timestamp) -> Option<Value> {
    let message = "could not confirm zero CustomResources remaining: context deadline exceeded";
    delayed(definition, DELETION_CHECK, message, now)
}

fn delayed(definition: &Value, reason: &str, message: &str, now: Timestamp) -> Option<Value> {
    if !is_cleaned_up(definition) || has_reason(definition, reason) {
        return None;
    }
    let mut new = definition.clone();
    put(
        set::object(&mut new, "status"),
        "Terminating",
        "True",
        reason,
        message,
        now,
    );
    Some(new)
}

/// Says that the deletion of its instances has begun. A retry keeps the reason for the delay.
pub fn cleaning(definition: &Value, now: Timestamp) -> Option<Value> {
    let is_delayed = has_reason(definition, DELETION_FAILED) || has_reason(definition, DELETION_CHECK);
    if !is_cleaned_up(definition) || is_delayed {
        return None;
    }
    let mut new = definition.clone();
    put(
        set::object(&mut new, "status"),
        "Terminating",
        "True",
        "InstanceDeletionInProgress",
        "CustomResource deletion is in progress",
        now,
    );
    (new != *definition).then_some(new)
}

/// The definition without what kept it: its instances are gone.
pub fn released(definition: &Value, now: Timestamp) -> Option<Value> {
    if !is_cleaned_up(definition) {
        return None;
    }
    let (reason, message) = if overlaps_built_in(definition) {
        (
            "OverlappingBuiltInResource",
            "instances overlap with built-in resources in storage",
        )
    } else if is_true(definition, "Established") {
        ("InstanceDeletionCompleted", "removed all instances")
    } else {
        ("NeverEstablished", "resource was never established")
    };
    let mut new = definition.clone();
    let finalizers = meta::finalizers(definition).filter(|finalizer| *finalizer != CLEANUP);
    let finalizers: Vec<Value> = finalizers.map(Value::from).collect();
    match finalizers.is_empty() {
        true => drop(meta::of_mut(&mut new).remove("finalizers")),
        false => meta::set(&mut new, "finalizers", finalizers.into()),
    }
    put(
        set::object(&mut new, "status"),
        "Terminating",
        "False",
        reason,
        message,
        now,
    );
    Some(new)
}

/// Whether its instances would have the keys of a built-in resource.
fn overlaps_built_in(definition: &Value) -> bool {
    let text = |pointer: &str| {
        definition
            .pointer(pointer)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    let prefix = format!("{}/{}", text("/spec/group"), text("/spec/names/plural"));
    let mut all = keelson_schema::resources::all().iter();
    all.any(|info| *info.storage_prefix == *prefix)
}

const RESOURCE_NAMES: &[&str] = &["plural", "singular", "shortNames"];
const KIND_NAMES: &[&str] = &["kind", "listKind"];

/// The names in a CRD's `spec.names` or `status.acceptedNames` that can conflict within its group.
pub fn exclusive_names(names: &Value) -> impl Iterator<Item = String> {
    let fields = RESOURCE_NAMES.iter().chain(KIND_NAMES);
    fields.flat_map(|field| texts(&names[*field]))
}

/// Names that the definitions of a group were given.
struct Used {
    resources: HashSet<String>,
    kinds: HashSet<String>,
}

impl Used {
    fn in_group(definition: &Value, all: &[Arc<Value>]) -> Self {
        let others = all.iter().filter(|other| {
            other["spec"]["group"] == definition["spec"]["group"]
                && meta::name(other) != meta::name(definition)
        });
        let holders = others.map(|other| &**other).chain([definition]);
        let names: Vec<&Value> = holders.map(|holder| &holder["status"]["acceptedNames"]).collect();
        let of = |fields: &[&str]| -> HashSet<String> {
            let found = names
                .iter()
                .flat_map(|names| fields.iter().map(|field| &names[*field]));
            found.flat_map(texts).collect()
        };
        Self {
            resources: of(RESOURCE_NAMES),
            kinds: of(KIND_NAMES),
        }
    }
}

/// A name, or a list of them.
fn texts(value: &Value) -> Vec<String> {
    let one = value.as_str().into_iter();
    let all = one.chain(list(value).iter().filter_map(Value::as_str));
    all.filter(|text| !text.is_empty()).map(str::to_owned).collect()
}

/// Sets a condition; its time moves with its status only.
fn put(status: &mut Value, kind: &str, holds: &str, reason: &str, message: &str, now: Timestamp) {
    let mut conditions = list(&status["conditions"]).to_vec();
    let found = conditions.iter_mut().find(|one| one["type"] == kind);
    let since = match &found {
        Some(old) if old["status"] == holds => old["lastTransitionTime"].clone(),
        _ => time::format_rfc3339(now).into(),
    };
    let new = json!({"type": kind, "status": holds, "lastTransitionTime": since, "reason": reason, "message": message});
    match found {
        Some(old) => *old = new,
        None => conditions.push(new),
    }
    set::put(status, "conditions", conditions);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(plural: &str, short: &str) -> Value {
        json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": {"group": "example.com",
            "names": {"plural": plural, "singular": "", "kind": plural.to_uppercase(), "listKind": "",
                "shortNames": [short]}},
            "status": {"acceptedNames": {"plural": "", "kind": ""}, "conditions": null}})
    }

    fn reasons(definition: &Value) -> Vec<&str> {
        let conditions = list(&definition["status"]["conditions"]).iter();
        conditions.map(|one| one["reason"].as_str().unwrap()).collect()
    }

    #[test]
    fn names_are_accepted_once_and_then_it_is_established() {
        let now = Timestamp::UNIX_EPOCH;
        let foos = named(&definition("foos", "f"), &[], now).unwrap();
        assert_eq!(reasons(&foos), ["NoConflicts", "Installing"]);
        assert!(is_served(&foos));
        assert_eq!(named(&foos, &[], now), None, "nothing more to say");
        let foos = established(&foos, now).unwrap();
        assert_eq!(reasons(&foos), ["NoConflicts", "InitialNamesAccepted"]);
        assert_eq!((named(&foos, &[], now), established(&foos, now)), (None, None));

        let bars = named(&definition("bars", "f"), &[Arc::new(foos)], now).unwrap();
        assert_eq!(reasons(&bars), ["ShortNamesConflict", "NotAccepted"]);
        assert_eq!(
            bars["status"]["conditions"][0]["message"],
            "\"f\" is already in use"
        );
        assert!(!is_served(&bars) && established(&bars, now).is_none());
    }

    #[test]
    fn a_deleted_one_waits_for_its_instances() {
        let now = Timestamp::UNIX_EPOCH;
        let mut marked = marked_for_deletion(&definition("foos", "f"), now);
        assert_eq!(marked["metadata"]["finalizers"], json!([CLEANUP]));
        assert!(is_true(&marked, "Terminating") && !is_cleaned_up(&marked));
        marked["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        let marked = cleaning(&marked, now).unwrap();
        assert_eq!(reasons(&marked), ["InstanceDeletionInProgress"]);
        assert_eq!(cleaning(&marked, now), None);
        let released = released(&marked, now).unwrap();
        assert_eq!(released["metadata"].get("finalizers"), None);
        assert!(!is_true(&released, "Terminating"));
    }

    #[test]
    fn delayed_deletion_states_its_reason_once() {
        let now = Timestamp::UNIX_EPOCH;
        let mut marked = marked_for_deletion(&definition("foos", "f"), now);
        marked["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        let failed = cleaning_failed(&marked, "no space", now).unwrap();
        assert_eq!(reasons(&failed), ["InstanceDeletionFailed"]);
        assert_eq!(cleaning(&failed, now), None);
        assert_eq!(cleaning_failed(&failed, "timeout", now), None);
        let overdue = cleaning_overdue(&failed, now).unwrap();
        assert_eq!(reasons(&overdue), ["InstanceDeletionCheck"]);
        assert_eq!(cleaning_overdue(&released(&overdue, now).unwrap(), now), None);
    }

    #[test]
    fn non_structural_schema_has_a_condition_until_it_is_fixed() {
        let now = Timestamp::UNIX_EPOCH;
        let versions = |field: Value| {
            let schema = json!({"type": "object", "properties": {"a": field}});
            json!([{"name": "v1", "schema": {"openAPIV3Schema": schema}}])
        };
        let mut old = definition("foos", "f");
        old["spec"]["versions"] = versions(json!({}));
        let mut marked = structure_checked(&old, now).unwrap();
        assert_eq!(
            marked["status"]["conditions"][0]["message"],
            "spec.versions[0].schema.openAPIV3Schema.properties[a].type: Required value: must not be empty for \
             specified object fields"
        );
        assert_eq!(structure_checked(&marked, now), None);
        marked["spec"]["versions"] = versions(json!({"type": "string"}));
        assert!(!is_non_structural(&structure_checked(&marked, now).unwrap()));
    }

    #[test]
    fn own_names_cannot_be_swapped() {
        let now = Timestamp::UNIX_EPOCH;
        let mut foos = definition("foos", "f");
        foos["spec"]["names"]["singular"] = "foo".into();
        let mut foos = named(&foos, &[], now).unwrap();
        foos["spec"]["names"]["singular"] = "f".into();
        foos["spec"]["names"]["shortNames"] = json!(["foo"]);
        let refused = named(&foos, &[], now).unwrap();
        assert_eq!(reasons(&refused)[0], "ShortNamesConflict");
        assert_eq!(
            refused["status"]["acceptedNames"],
            foos["status"]["acceptedNames"]
        );
    }

    #[test]
    fn release_says_why_nothing_was_deleted() {
        let now = Timestamp::UNIX_EPOCH;
        for (group, plural, reason) in [
            ("example.com", "foos", "NeverEstablished"),
            (
                "apiregistration.k8s.io",
                "apiservices",
                "OverlappingBuiltInResource",
            ),
        ] {
            let mut marked = marked_for_deletion(&definition(plural, "f"), now);
            marked["spec"]["group"] = group.into();
            marked["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            assert_eq!(reasons(&released(&marked, now).unwrap()), [reason]);
        }
    }
}
