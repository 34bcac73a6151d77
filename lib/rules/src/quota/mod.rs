//! ResourceQuota evaluation. Admission charges writes and the quota controller recounts with the same rules.

mod extended;
mod scopes;
#[cfg(test)]
mod tests;
mod unreadable;
mod usage;

pub use extended::{extended_claim_pod, extended_usage};
use keelson_machinery::{GroupResource, Quantity, meta};
pub use scopes::in_scopes;
use serde_json::Value;
pub use unreadable::{unreadable_amount, unreadable_names};
pub use usage::{PLAIN_COUNTS, tracks, usage, usage_at};

use crate::json::{items, str_of};
use crate::resources::{PodResources, ResourceList, list_from_json};

/// Why a quota rejects a write. The texts are upstream's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuotaError {
    #[error("failed quota: {quota}: must specify {missing}")]
    MissingResources { quota: String, missing: String },
    #[error("status unknown for quota: {quota}, resources: {resources}")]
    StatusUnknown { quota: String, resources: String },
    #[error("exceeded quota: {quota}, requested: {requested}, used: {used}, limited: {limited}")]
    Exceeded {
        quota: String,
        requested: String,
        used: String,
        limited: String,
    },
}

/// Whether an update of this resource and subresource can increase usage or move the object into a scope.
pub fn handles_update(resource: &GroupResource, subresource: &str) -> bool {
    resource.group.is_empty()
        && matches!(
            (resource.resource.as_ref(), subresource),
            ("services", "") | ("persistentvolumeclaims", "" | "status") | ("pods", "" | "resize")
        )
}

/// Charges a create (`old` is `None`) or an update to one quota. Returns the quota with its new `status.used`, or `None`
/// if the write adds nothing to it. An update that moves an object into the quota's scope is charged in full.
///
/// # Errors
/// The reason for which the write must be rejected.
pub fn charge(
    resource: &GroupResource,
    quota: &Value,
    object: &Value,
    old: Option<&Value>,
) -> Result<Option<Value>, QuotaError> {
    charge_with(resource, quota, object, old, &ResourceList::new())
}

/// Like [`charge`], and also charges `more`, which is the [`extended_usage`] of a new ResourceClaim.
///
/// # Errors
/// As [`charge`].
pub fn charge_with(
    resource: &GroupResource,
    quota: &Value,
    object: &Value,
    old: Option<&Value>,
    more: &ResourceList,
) -> Result<Option<Value>, QuotaError> {
    add_usage(resource, quota, object, old, more, true)
}

/// Like [`charge`], for a status update. That reports what is already in use, so it may exceed the quota.
///
/// # Errors
/// The quota's usage is not known yet.
pub fn charge_status(
    resource: &GroupResource,
    quota: &Value,
    object: &Value,
    old: Option<&Value>,
) -> Result<Option<Value>, QuotaError> {
    add_usage(resource, quota, object, old, &ResourceList::new(), false)
}

fn add_usage(
    resource: &GroupResource,
    quota: &Value,
    object: &Value,
    old: Option<&Value>,
    more: &ResourceList,
    refuses_excess: bool,
) -> Result<Option<Value>, QuotaError> {
    let mut hard = list_from_json(&quota["status"]["hard"]);
    // A limit that cannot be read allows nothing.
    let limits = ["spec", "status"].into_iter().filter(|_| refuses_excess);
    let unreadable: Vec<&str> = limits
        .flat_map(|part| unreadable_names(&quota[part]["hard"]))
        .collect();
    hard.extend(unreadable.iter().map(|name| ((*name).to_owned(), Quantity::ZERO)));
    hard.retain(|name, _| tracks(resource, name) || more.contains_key(name));
    if hard.is_empty() || !in_scopes(resource, quota, object) {
        return Ok(None);
    }
    let counted = old.filter(|old| in_scopes(resource, quota, old));
    let mut requested = usage(resource, object);
    requested.extend(more.clone());
    for (name, before) in counted.map(|old| usage(resource, old)).unwrap_or_default() {
        requested.entry(name).and_modify(|now| *now = now.sub(&before));
    }
    requested.retain(|name, quantity| quantity.sign() > 0 && hard.contains_key(name));
    let quota_name = || meta::name(quota).to_owned();
    let must_specify = |missing: String| QuotaError::MissingResources {
        quota: quota_name(),
        missing,
    };
    if let Some(missing) = unspecified(resource, object, old, counted, &hard) {
        return Err(must_specify(missing));
    }
    if old.is_some() && requested.is_empty() {
        return Ok(None);
    }
    if let Some(name) = unreadable.iter().find(|name| hard.contains_key(**name)) {
        return Err(must_specify(format!(
            "a valid quantity for the quota's hard limit of {name}"
        )));
    }
    let used = list_from_json(&quota["status"]["used"]);
    let unknown: Vec<&str> = hard
        .keys()
        .map(String::as_str)
        .filter(|name| !used.contains_key(*name))
        .collect();
    if !unknown.is_empty() {
        return Err(QuotaError::StatusUnknown {
            quota: quota_name(),
            resources: unknown.join(","),
        });
    }
    let mut exceeded = Vec::new();
    let mut charged = quota.clone();
    for (name, more) in &requested {
        let total = used[name].add(more);
        if refuses_excess && total > hard[name] {
            exceeded.push(name.as_str());
        }
        charged["status"]["used"][name] = total.to_string().into();
    }
    if exceeded.is_empty() {
        return Ok((!requested.is_empty()).then_some(charged));
    }
    Err(QuotaError::Exceeded {
        quota: quota_name(),
        requested: render(&requested, &exceeded),
        used: render(&used, &exceeded),
        limited: render(&hard, &exceeded),
    })
}

/// The amounts that a pod or claim must state before it can be charged. `counted` is `old` if that was in the quota's scope.
fn unspecified(
    resource: &GroupResource,
    object: &Value,
    old: Option<&Value>,
    counted: Option<&Value>,
    hard: &ResourceList,
) -> Option<String> {
    if !resource.group.is_empty() || !matches!(&*resource.resource, "pods" | "persistentvolumeclaims") {
        return None;
    }
    if let Some(amount) = unreadable_amount(object, old) {
        return Some(format!("a valid quantity for {amount}"));
    }
    let spec = &object["spec"];
    let is_checked = resource.resource == "pods" && counted.is_none_or(|old| is_resized(spec, &old["spec"]));
    let missing = is_checked.then(|| missing_resources(spec, hard).join("; "));
    missing.filter(|missing| !missing.is_empty())
}

fn render(list: &ResourceList, names: &[&str]) -> String {
    let pairs: Vec<String> = names
        .iter()
        .map(|name| format!("{name}={}", list[*name]))
        .collect();
    pairs.join(",")
}

fn is_resized(spec: &Value, old: &Value) -> bool {
    let amounts =
        |container: &Value| ["requests", "limits"].map(|kind| list_from_json(&container["resources"][kind]));
    ["containers", "initContainers"].into_iter().any(|field| {
        let mut pairs = items(&spec[field]).zip(items(&old[field]));
        pairs.any(|(now, before)| amounts(now) != amounts(before))
    })
}

/// Under a quota on cpu or memory every container must state its amount, or it would go uncounted.
fn missing_resources(spec: &Value, hard: &ResourceList) -> Vec<String> {
    if PodResources::from_json_spec(spec).has_pod_level() {
        return Vec::new();
    }
    let missing = hard.keys().filter_map(|key| {
        let (field, resource) = key.split_once('.').unwrap_or(("requests", key));
        if !matches!((field, resource), ("requests" | "limits", "cpu" | "memory")) {
            return None;
        }
        let containers = items(&spec["containers"]).chain(items(&spec["initContainers"]));
        let lacking = containers.filter(|container| container["resources"][field].get(resource).is_none());
        let mut names: Vec<&str> = lacking.map(|container| str_of(&container["name"])).collect();
        names.sort_unstable();
        (!names.is_empty()).then(|| format!("{key} for: {}", names.join(",")))
    });
    missing.collect()
}
