//! ResourceClaim and ResourceClaimTemplate: requests for devices, and what was allocated.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use super::{allocation, request};
use crate::kind::{Column, Kind, Subresource, resource};
use crate::{cells, check, set, strategy};

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "State",
        "A summary of the current state (allocated, pending, reserved, etc.).",
    ),
    cells::AGE,
];

pub struct ResourceClaim;
pub struct ResourceClaimTemplate;

impl Kind for ResourceClaim {
    resource!("resource.k8s.io", "v1", "resourceclaims");

    fn set_defaults(&self, obj: &mut Value) {
        set_defaults(set::object(obj, "spec"));
        let allocated = set::some(obj, "status")
            .and_then(|status| set::some(status, "allocation"))
            .and_then(|allocation| set::some(allocation, "devices"));
        if let Some(devices) = allocated {
            set::items(devices, "results").for_each(tolerate);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        set::put(obj, "status", serde_json::Map::new());
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "status");
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        match old {
            Some(old) => {
                check::immutable_as(
                    &mut e,
                    "resource.v1.ResourceClaimSpec",
                    &spec,
                    &Cursor::root(old).child("spec"),
                );
            }
            None => request::claim(&mut e, &spec),
        }
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&allocation::ClaimStatus)
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let mut states = Vec::new();
        if !obj["metadata"]["deletionTimestamp"].is_null() {
            states.push("deleted");
        }
        match obj["status"]["allocation"].is_null() {
            true if states.is_empty() => states.push("pending"),
            true => {}
            false => {
                states.push("allocated");
                match cells::list(&obj["status"]["reservedFor"]) {
                    [] => {}
                    _ => states.push("reserved"),
                }
            }
        }
        vec![cells::name(obj), states.join(",").into(), cells::age(obj, now)]
    }
}

impl Kind for ResourceClaimTemplate {
    resource!("resource.k8s.io", "v1", "resourceclaimtemplates");

    fn set_defaults(&self, obj: &mut Value) {
        set_defaults(set::object(set::object(obj, "spec"), "spec"));
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        if old.is_none_or(|old| old["spec"] != new["spec"]) {
            check::labels(&mut e, &spec.child("metadata").child("labels"));
            check::annotations(&mut e, &spec.child("metadata").child("annotations"));
            request::claim(&mut e, &spec.child("spec"));
        }
        if let Some(old) = old {
            let kind = "resource.v1.ResourceClaimTemplateSpec";
            check::immutable_as(&mut e, kind, &spec, &Cursor::root(old).child("spec"));
        }
        e
    }
}

fn set_defaults(spec: &mut Value) {
    let Some(devices) = set::some(spec, "devices") else {
        return;
    };
    for request in set::items(devices, "requests") {
        if let Some(exactly) = set::some(request, "exactly") {
            count(exactly);
        }
        for alternative in set::items(request, "firstAvailable") {
            count(alternative);
        }
    }
}

fn count(request: &mut Value) {
    set::zero(request, "allocationMode", "ExactCount");
    if request["allocationMode"] == "ExactCount" {
        set::zero(request, "count", 1);
    }
    tolerate(request);
}

fn tolerate(request: &mut Value) {
    for toleration in set::items(request, "tolerations") {
        set::zero(toleration, "operator", "Equal");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changed_template_is_both_validated_and_refused() {
        let [old, new] = ["gpu", "GPU"].map(|name| {
            let exactly = json!({"deviceClassName": "c", "allocationMode": "All"});
            json!({"metadata": {"namespace": "a", "name": "t", "resourceVersion": "1"},
                "spec": {"spec": {"devices": {"requests": [{"name": name, "exactly": exactly}]}}}})
        });
        let errors = ResourceClaimTemplate.validate(&new, Some(&old));
        let fields = Vec::from_iter(errors.0.iter().map(|error| error.field.as_str()));
        assert_eq!(fields, ["spec.spec.devices.requests[0].name", "spec"]);
    }
}
