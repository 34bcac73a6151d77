//! PersistentVolumeClaim.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Path, Quantity, Value, meta, names};
use serde_json::json;

use super::{claim, persistent_volume as volume};
use crate::kind::{Column, Kind, Name, Subresource, resource};
use crate::pod::resources;
use crate::strategy::{self, Status};
use crate::{cells, check, equal, metadata, quantities, set, warnings};

/// Named the storage class before there was a field for it.
const OLD_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// How far a change of size is.
const RESIZING: &[&str] = &[
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "Status",
        "phase represents the current phase of PersistentVolumeClaim.",
    ),
    cells::text(
        "Volume",
        "volumeName is the binding reference to the PersistentVolume backing this claim.",
    ),
    cells::text(
        "Capacity",
        "capacity represents the actual resources of the underlying volume.",
    ),
    cells::text(
        "Access Modes",
        "accessModes contains the actual access modes the volume backing the PVC has.",
    ),
    cells::text("StorageClass", "StorageClass of the pvc"),
    cells::text("VolumeAttributesClass", "VolumeAttributesClass of the pvc"),
    cells::AGE,
    cells::wide(
        "VolumeMode",
        "volumeMode defines what type of volume is required by the claim.",
    ),
];

pub struct PersistentVolumeClaim;

impl Kind for PersistentVolumeClaim {
    resource!("", "v1", "persistentvolumeclaims");

    fn set_defaults(&self, obj: &mut Value) {
        set::zero(set::object(obj, "status"), "phase", "Pending");
        let spec = set::object(obj, "spec");
        set::absent(spec, "volumeMode", "Filesystem");
        set::object(spec, "resources");
        quantities::round_requirements(spec);
        quantities::round(set::object(obj, "status"), &["capacity", "allocatedResources"]);
    }

    /// The two forms of the data source follow each other.
    fn prepare_create(&self, obj: &mut Value) {
        set::put(obj, "status", json!({"phase": "Pending"}));
        sync_data_sources(set::object(obj, "spec"), &Value::Null);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "status");
        sync_data_sources(set::object(new, "spec"), &old["spec"]);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        claim::spec(&mut e, &spec);
        if let Some(old) = old {
            unchanged(&mut e, &spec, new, old);
        }
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
    }

    fn selectable_field_names(&self) -> &[Name] {
        const FIELDS: &[Name] = &[Name::Borrowed("name")];
        FIELDS
    }

    fn selectable_fields(&self, obj: &Value) -> Vec<(Name, String)> {
        let mut fields = strategy::metadata_fields(obj, true);
        fields.push(("name".into(), fields[0].1.clone()));
        fields
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let claim = Cursor::root(new);
        let mut out = Vec::new();
        warnings::annotations(&mut out, &claim, &[volume::CLASS_ANNOTATION]);
        warnings::claim_spec(&mut out, &claim.child("spec"));
        out
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let (spec, status) = (&obj["spec"], &obj["status"]);
        let volume_name = spec["volumeName"].as_str().unwrap_or("");
        let (capacity, modes) = match volume_name {
            "" => (String::new(), String::new()),
            _ => (
                volume::amount(&status["capacity"]["storage"]),
                volume::access_modes(&status["accessModes"]),
            ),
        };
        let phase = match obj["metadata"]["deletionTimestamp"].is_null() {
            true => status["phase"].as_str().unwrap_or(""),
            false => "Terminating",
        };
        vec![
            cells::name(obj),
            phase.into(),
            volume_name.into(),
            capacity.into(),
            modes.into(),
            volume::class(obj).into(),
            volume::unset(&spec["volumeAttributesClassName"]).into(),
            cells::age(obj, now),
            volume::unset(&spec["volumeMode"]).into(),
        ]
    }
}

/// A claim is bound once; afterwards only its size may grow and its attributes class may change.
fn unchanged(e: &mut FieldErrors, spec: &Cursor, new: &Value, old: &Value) {
    let bound = new["status"]["phase"] == "Bound";
    let (mut now, mut before) = (new["spec"].clone(), old["spec"].clone());
    if set::is_zero(&before["volumeName"]) {
        set::copy(&mut before, &new["spec"], "volumeName");
    }
    if class_may_come(e, new, old) {
        set::copy(&mut before, &new["spec"], "storageClassName");
    }
    if bound && !now["resources"]["requests"].is_null() {
        set::copy(
            set::object(set::object(&mut now, "resources"), "requests"),
            &old["spec"]["resources"]["requests"],
            "storage",
        );
        set::copy(&mut now, &old["spec"], "volumeAttributesClassName");
    }
    if !equal::same_as("core.v1.PersistentVolumeClaimSpec", &now, &before) {
        e.forbidden(
            spec.path(),
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound \
             claims\n",
        );
    }
    let size = |obj: &Value| check::parse_quantity(&obj["spec"]["resources"]["requests"]["storage"]);
    let has = check::parse_quantity(&old["status"]["capacity"]["storage"]).unwrap_or(Quantity::ZERO);
    let (asked, previous) = (size(new).unwrap_or_default(), size(old).unwrap_or_default());
    if asked < previous && asked <= has {
        let at = spec.path().child("resources").child("requests").child("storage");
        e.forbidden(&at, "field can not be less than status.capacity");
    }
    let mode = Cursor::at(spec.child("volumeMode").value(), Path::new("volumeMode"));
    if *mode.value() != old["spec"]["volumeMode"] {
        check::invalid(e, &mode, check::IMMUTABLE);
    }
    attributes_class(e, &spec.child("volumeAttributesClassName"), old);
}

/// A class may be named later where there was none, and must be that of the annotation it takes the place of.
fn class_may_come(e: &mut FieldErrors, new: &Value, old: &Value) -> bool {
    let (now, before) = (meta::annotation(new, OLD_CLASS), meta::annotation(old, OLD_CLASS));
    let class = new["spec"]["storageClassName"].as_str();
    let comes = class.is_some() && old["spec"]["storageClassName"].is_null();
    let takes_over = comes && before.is_some() && class == before && (now.is_none() || now == before);
    if !takes_over && now.unwrap_or("") != before.unwrap_or("") {
        let at = metadata::path().child("annotations").child(OLD_CLASS);
        e.invalid(&at, now.unwrap_or(""), check::IMMUTABLE);
    }
    comes && (before.is_none() || class == before)
}

/// Once a volume has attributes of a class, it keeps having some.
fn attributes_class(e: &mut FieldErrors, c: &Cursor, old: &Value) {
    let has = !old["status"]["currentVolumeAttributesClassName"].is_null();
    if has && c.str().is_empty() && *c.value() != old["spec"]["volumeAttributesClassName"] {
        let what = if c.is_absent() { "nil" } else { "empty string" };
        let detail =
            format!("update to {what} is forbidden when status.currentVolumeAttributesClassName is not nil");
        e.forbidden(c.path(), detail);
    }
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: &[],
    validate: |new, _, e| {
        let status = Cursor::root(new).child("status");
        for (_, amount) in status.child("capacity").entries() {
            size(e, &amount);
        }
        let states = status.child("allocatedResourceStatuses");
        for (name, state) in states.entries() {
            resource_name(e, &states, name);
            if !RESIZING.contains(&state.str()) {
                e.not_supported(states.path(), name, RESIZING);
            }
        }
        let allocated = status.child("allocatedResources");
        for (name, amount) in allocated.entries() {
            if resource_name(e, &allocated, name) {
                size(e, &amount);
            }
        }
    },
};

fn size(e: &mut FieldErrors, c: &Cursor) {
    if let Some(amount) = check::parse_quantity(c.value()).filter(|amount| amount.value() < 0) {
        e.invalid(c.path(), amount.value(), "must be a valid resource quantity");
    }
}

/// Of what needs no domain, claims have storage alone.
fn resource_name(e: &mut FieldErrors, at: &Cursor, name: &str) -> bool {
    let messages = names::is_qualified_name(name);
    let known = name == "storage" || !resources::is_native(name);
    if !messages.is_empty() {
        messages
            .into_iter()
            .for_each(|message| e.invalid(at.path(), name, message));
        false
    } else if !known {
        e.not_supported(at.path(), name, &["storage"]);
        false
    } else {
        true
    }
}

/// Copies whichever of `dataSource` and `dataSourceRef` is set to the other.
///
/// On its own, a new `dataSource` can only name a claim or a snapshot; upstream drops any other.
pub(crate) fn sync_data_sources(spec: &mut Value, old: &Value) {
    let (source, mut reference) = (spec["dataSource"].clone(), spec["dataSourceRef"].clone());
    let supported = matches!(
        (source["apiGroup"].as_str().unwrap_or(""), source["kind"].as_str()),
        ("", Some("PersistentVolumeClaim")) | ("snapshot.storage.k8s.io", Some("VolumeSnapshot"))
    );
    match (source.is_null(), reference.is_null()) {
        (false, true) if supported || !old["dataSource"].is_null() => set::put(spec, "dataSourceRef", source),
        (false, true) => drop(set::remove(spec, "dataSource")),
        (true, false) if set::is_zero(&reference["namespace"]) => {
            set::remove(&mut reference, "namespace");
            set::put(spec, "dataSource", reference);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{create, errors, update};

    fn claim(size: &str) -> Value {
        json!({"metadata": {"name": "c", "namespace": "d"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}})
    }

    #[test]
    fn sizes() {
        assert_eq!(create(&PersistentVolumeClaim, claim("1Gi")), Vec::<String>::new());
        assert_eq!(
            create(&PersistentVolumeClaim, claim("0")),
            ["spec.resources[storage]: Invalid value: \"0\": must be greater than zero"]
        );
        assert_eq!(
            update(&PersistentVolumeClaim, claim("2Gi"), claim("1Gi")),
            [
                "spec: Forbidden: spec is immutable after creation except resources.requests and \
                 volumeAttributesClassName for bound claims\n",
            ]
        );
    }

    fn bound(size: &str, capacity: Value) -> Value {
        let mut claim = claim(size);
        claim["metadata"]["uid"] = "u".into();
        claim["metadata"]["resourceVersion"] = "1".into();
        claim["spec"]["volumeName"] = "v".into();
        claim["status"] = json!({"phase": "Bound", "capacity": capacity});
        claim
    }

    #[test]
    fn a_claim_shrinks_to_more_than_it_has() {
        let update = |new: &str, old: &str, capacity: Value| {
            let (new, old) = (bound(new, capacity.clone()), bound(old, capacity));
            errors(&PersistentVolumeClaim.validate(&new, Some(&old)))
        };
        assert_eq!(update("2Gi", "3Gi", json!({"storage": "1Gi"})), [""; 0]);
        assert_eq!(
            update("1Gi", "3Gi", json!({"storage": "1Gi"})),
            ["spec.resources.requests.storage: Forbidden: field can not be less than status.capacity"]
        );
        assert_eq!(update("1Gi", "3Gi", json!({})), [""; 0], "it has nothing yet");
    }

    #[test]
    fn the_old_annotation_of_the_class_stays() {
        let old = bound("1Gi", json!({}));
        let mut new = old.clone();
        new["metadata"]["annotations"] = json!({OLD_CLASS: "gold"});
        assert_eq!(
            errors(&PersistentVolumeClaim.validate(&new, Some(&old))),
            [format!(
                "metadata.annotations.{OLD_CLASS}: Invalid value: \"gold\": field is immutable"
            )]
        );
    }

    #[test]
    fn what_a_claim_is_given_is_told_by_name() {
        let old = bound("1Gi", json!({}));
        let mut new = old.clone();
        new["status"]["allocatedResourceStatuses"] = json!({"storage": "Growing"});
        new["status"]["allocatedResources"] = json!({"cpu": "1"});
        assert_eq!(
            errors(&STATUS.validate(&new, &old)),
            [
                "status.allocatedResourceStatuses: Unsupported value: \"storage\": supported values: \
                 \"ControllerResizeInProgress\", \"ControllerResizeInfeasible\", \"NodeResizeInProgress\", \
                 \"NodeResizeInfeasible\", \"NodeResizePending\"",
                "status.allocatedResources: Unsupported value: \"cpu\": supported values: \"storage\"",
            ]
        );
    }
}
