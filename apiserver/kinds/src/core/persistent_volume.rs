//! PersistentVolume.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, meta, names, time};
use serde_json::json;

use super::volume;
use crate::kind::{Column, Kind, Name, Subresource, resource};
use crate::pod::{defaults, drivers};
use crate::{cells, check, obsolete, quantities, set, strategy, warnings};

/// When the phase began.
const SINCE: &str = "lastPhaseTransitionTime";

/// Deprecated annotations and their warnings.
pub const CLASS_ANNOTATION: (&str, &str) = (
    "volume.beta.kubernetes.io/storage-class",
    "deprecated since v1.8; use \"storageClassName\" attribute instead",
);
const MOUNT_ANNOTATION: (&str, &str) = (
    obsolete::MOUNT_OPTIONS,
    "deprecated since v1.31; use \"mountOptions\" attribute instead",
);

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "Capacity",
        "capacity is the description of the persistent volume's resources and capacity.",
    ),
    cells::text(
        "Access Modes",
        "accessModes contains all ways the volume can be mounted.",
    ),
    cells::text(
        "Reclaim Policy",
        "persistentVolumeReclaimPolicy defines what happens to a persistent volume when released from its claim.",
    ),
    cells::text(
        "Status",
        "phase indicates if a volume is available, bound to a claim, or released by a claim.",
    ),
    cells::text(
        "Claim",
        "claimRef is part of a bi-directional binding between PersistentVolume and PersistentVolumeClaim.",
    ),
    cells::text("StorageClass", "StorageClass of the pv"),
    cells::text("VolumeAttributesClass", "VolumeAttributesClass of the pv"),
    cells::text(
        "Reason",
        "reason is a brief CamelCase string that describes any failure.",
    ),
    cells::AGE,
    cells::wide(
        "VolumeMode",
        "volumeMode defines if a volume is intended to be used with a formatted filesystem or to remain in \
         raw block state.",
    ),
];

pub struct PersistentVolume;

impl Kind for PersistentVolume {
    resource!("", "v1", "persistentvolumes");

    fn set_defaults(&self, obj: &mut Value) {
        set::zero(set::object(obj, "status"), "phase", "Pending");
        let spec = set::object(obj, "spec");
        set::zero(spec, "persistentVolumeReclaimPolicy", "Retain");
        set::absent(spec, "volumeMode", "Filesystem");
        defaults::source_constants(spec);
        quantities::round(spec, &["capacity"]);
    }

    fn prepare_create(&self, obj: &mut Value) {
        let mut status = json!({"phase": "Pending"});
        if let Some(now) = obj["metadata"]["creationTimestamp"].as_str() {
            set::put(&mut status, SINCE, now);
        }
        set::put(obj, "status", status);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "status");
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        volume::spec(&mut e, &spec);
        obsolete::persistent_volume(&mut e, new);
        let iscsi = spec.child("iscsi");
        let portal = Cursor::at(&iscsi.value()["targetPortal"], iscsi.path().child("targetportal"));
        drivers::iscsi_interface(&mut e, &iscsi, meta::name(new), &portal);
        if let Some(old) = old {
            volume::unchanged(&mut e, &spec, &old["spec"]);
        }
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&VolumeStatus)
    }

    fn selectable_field_names(&self) -> &[Name] {
        const FIELDS: &[Name] = &[Name::Borrowed("name")];
        FIELDS
    }

    fn selectable_fields(&self, obj: &Value) -> Vec<(Name, String)> {
        let mut fields = strategy::metadata_fields(obj, false);
        fields.push(("name".into(), fields[0].1.clone()));
        fields
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let spec = Cursor::root(new).child("spec");
        let mut out = Vec::new();
        warnings::annotations(
            &mut out,
            &Cursor::root(new),
            &[CLASS_ANNOTATION, MOUNT_ANNOTATION],
        );
        let policy = spec.child("persistentVolumeReclaimPolicy");
        if policy.str() == "Recycle" {
            warnings::add(
                &mut out,
                &policy,
                "The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use \
                 dynamic provisioning.",
            );
        }
        for term in spec
            .child("nodeAffinity")
            .child("required")
            .child("nodeSelectorTerms")
            .items()
        {
            warnings::node_selector_term(&mut out, &term);
        }
        warnings::volume_source(&mut out, &spec);
        out
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let spec = &obj["spec"];
        let text = |value: &Value| value.as_str().unwrap_or("").to_owned();
        let claim = &spec["claimRef"];
        let claim = match claim.is_null() {
            true => String::new(),
            false => format!("{}/{}", text(&claim["namespace"]), text(&claim["name"])),
        };
        let phase = match obj["metadata"]["deletionTimestamp"].is_null() {
            true => text(&obj["status"]["phase"]),
            false => "Terminating".to_owned(),
        };
        vec![
            cells::name(obj),
            amount(&spec["capacity"]["storage"]).into(),
            access_modes(&spec["accessModes"]).into(),
            text(&spec["persistentVolumeReclaimPolicy"]).into(),
            phase.into(),
            claim.into(),
            class(obj).into(),
            unset(&spec["volumeAttributesClassName"]).into(),
            text(&obj["status"]["reason"]).into(),
            cells::age(obj, now),
            unset(&spec["volumeMode"]).into(),
        ]
    }
}

/// A quantity cell; absent is 0, as Go prints an empty one.
pub fn amount(value: &Value) -> String {
    if value.is_null() {
        "0".to_owned()
    } else {
        check::amount_text(value)
    }
}

/// `RWO,ROX,RWX,RWOP` in this order.
pub fn access_modes(list: &Value) -> String {
    let modes = cells::list(list);
    let parts: Vec<&str> = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ]
    .iter()
    .filter(|(mode, _)| modes.iter().any(|one| one == mode))
    .map(|(_, short)| *short)
    .collect();
    parts.join(",")
}

/// The storage class of a volume or claim; the old annotation wins.
pub fn class(obj: &Value) -> String {
    let annotation = &obj["metadata"]["annotations"]["volume.beta.kubernetes.io/storage-class"];
    let class = annotation
        .as_str()
        .or_else(|| obj["spec"]["storageClassName"].as_str());
    class.unwrap_or("").to_owned()
}

/// The text, or `<unset>` where there is none.
pub fn unset(value: &Value) -> String {
    value.as_str().unwrap_or("<unset>").to_owned()
}

/// The status, with the time its phase began.
struct VolumeStatus;

impl Subresource for VolumeStatus {
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::STATUS.prepare_update(new, old);
    }

    fn stamp(&self, new: &mut Value, old: &Value, now: Timestamp) {
        let before = &old["status"];
        let status = set::object(new, "status");
        let since = status[SINCE].clone();
        if status["phase"] == before["phase"] {
            if since.is_null() {
                set::copy(status, before, SINCE);
            }
        } else if since.is_null() || since == before[SINCE] {
            set::put(status, SINCE, time::format_rfc3339(now));
        }
    }

    fn validate(&self, new: &Value, old: &Value) -> FieldErrors {
        strategy::STATUS.validate(new, old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{create, update};

    fn volume(spec: &Value) -> Value {
        let mut all = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}});
        for (key, value) in spec.as_object().into_iter().flatten() {
            set::put(&mut all, key, value.clone());
        }
        json!({"metadata": {"name": "v"}, "spec": all})
    }

    fn on(key: &str, node: &str) -> Value {
        json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [
            {"key": key, "operator": "In", "values": [node]}]}]}})
    }

    #[test]
    fn a_local_volume_names_its_node() {
        let local = json!({"path": "/disk"});
        assert_eq!(
            create(&PersistentVolume, volume(&json!({"local": local}))),
            ["spec.nodeAffinity: Required value: Local volume requires node affinity"]
        );
        let placed = json!({"local": local, "nodeAffinity": on("kubernetes.io/hostname", "a")});
        assert_eq!(create(&PersistentVolume, volume(&placed)), [""; 0]);
    }

    #[test]
    fn where_a_volume_is_stays() {
        let of = |key: &str, value: &str| {
            volume(&json!({"nfs": {"server": "s", "path": "/"}, "nodeAffinity": on(key, value)}))
        };
        let free = volume(&json!({"nfs": {"server": "s", "path": "/"}}));
        let beta = "failure-domain.beta.kubernetes.io/zone";
        let zone = "topology.kubernetes.io/zone";
        assert_eq!(update(&PersistentVolume, of(zone, "a"), free), [""; 0]);
        assert_eq!(update(&PersistentVolume, of(zone, "a"), of(beta, "a")), [""; 0]);
        let moved = update(&PersistentVolume, of(zone, "b"), of(zone, "a"));
        assert_eq!(moved.len(), 1, "{moved:?}");
        assert!(moved[0].starts_with("nodeAffinity: Invalid value: "), "{moved:?}");
        assert!(
            moved[0].ends_with(": field is immutable, except for updating from beta label to GA"),
            "{moved:?}"
        );
    }

    #[test]
    fn attributes_may_change_and_not_go() {
        let class = |name: Value| {
            volume(&json!({"csi": {"driver": "d", "volumeHandle": "h"}, "volumeAttributesClassName": name}))
        };
        assert_eq!(
            update(&PersistentVolume, class("b".into()), class("a".into())),
            [""; 0]
        );
        assert_eq!(
            update(&PersistentVolume, class(Value::Null), class("a".into())),
            ["spec.volumeAttributesClassName: Forbidden: update from non-nil value to nil is forbidden"]
        );
    }

    #[test]
    fn a_phase_has_a_beginning() {
        let made = "2026-01-01T00:00:00Z";
        let mut old = volume(&json!({}));
        old["metadata"]["creationTimestamp"] = made.into();
        PersistentVolume.prepare_create(&mut old);
        assert_eq!(old["status"], json!({"phase": "Pending", SINCE: made}));
        let later: Timestamp = "2026-01-02T00:00:00Z".parse().unwrap();
        for (phase, expected) in [("Pending", made), ("Bound", "2026-01-02T00:00:00Z")] {
            let mut new = old.clone();
            new["status"] = json!({"phase": phase});
            VolumeStatus.stamp(&mut new, &old, later);
            assert_eq!(new["status"][SINCE], expected, "{phase}");
        }
    }
}
