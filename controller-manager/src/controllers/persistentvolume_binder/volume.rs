//! Decides on a volume's phase, and releases a volume whose claim is gone. Pure.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use keelson_controller::{Action, Note, Plan};
use keelson_rules::volumes::BOUND_BY_CONTROLLER;

use super::{claim_of, has, volume_of};

pub(super) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Names the CSI driver that reclaims an in-tree volume.
pub(super) const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";
/// With this, upstream's controller holds a volume until an in-tree plugin has deleted its disk.
const IN_TREE_FINALIZER: &str = "kubernetes.io/pv-controller";
/// The in-tree plugins whose disks CSI drivers now delete.
const MIGRATED_PLUGINS: [&str; 7] = [
    "aws-ebs",
    "azure-disk",
    "azure-file",
    "cinder",
    "gce-pd",
    "portworx-volume",
    "vsphere-volume",
];

/// Decides on a volume, given the claim that has the name in its `claimRef`.
pub(super) fn reconcile_volume(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Plan {
    if let Some(updated) = without_needless_finalizer(volume) {
        return Plan::of(vec![Action::update(&updated)]);
    }
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let uid = reference
        .and_then(|reference| reference.uid.as_deref())
        .unwrap_or_default();
    if uid.is_empty() {
        // Unbound, or pre-bound to a claim that does not exist yet.
        return phase(volume, "Available", None);
    }
    // A recreated claim has the same name but another UID.
    let claim = claim.filter(|claim| claim.metadata.uid.as_deref() == Some(uid));
    match claim.map(volume_of) {
        None => release_unless_claimed(volume, uid),
        // The claim's plan completes the binding, if it can.
        Some(None) => claim.map_or_else(Plan::nothing, |claim| report_mode_mismatch(volume, claim)),
        Some(name) if name == volume.metadata.name.as_deref() => phase(volume, "Bound", None),
        // The claim is bound to another volume. The provisioner deletes the one that it created for it.
        Some(_) if has(&volume.metadata.annotations, PROVISIONED_BY) && policy(volume) == "Delete" => {
            release(volume)
        }
        Some(_) => unbind(volume),
    }
}

/// The volume without `IN_TREE_FINALIZER`, if it has that although no in-tree plugin is to delete its disk.
fn without_needless_finalizer(volume: &PersistentVolume) -> Option<PersistentVolume> {
    let meta = &volume.metadata;
    let position = meta
        .finalizers
        .as_ref()?
        .iter()
        .position(|name| name == IN_TREE_FINALIZER)?;
    let plugin = meta
        .annotations
        .as_ref()?
        .get(PROVISIONED_BY)?
        .strip_prefix("kubernetes.io/")?;
    (policy(volume) != "Delete" || MIGRATED_PLUGINS.contains(&plugin)).then(|| {
        let mut updated = volume.clone();
        updated
            .metadata
            .finalizers
            .get_or_insert_default()
            .remove(position);
        updated
    })
}

/// Records an event on both if the volume is reserved for a claim of another `volumeMode`.
fn report_mode_mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Plan {
    let offered = volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    let wanted = claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    let mut plan = Plan::nothing();
    if (offered == Some("Block")) != (wanted == Some("Block")) {
        let text = format!(
            "Cannot bind PersistentVolume to requested PersistentVolumeClaim \"{}\" due to incompatible volumeMode.",
            claim.metadata.name.as_deref().unwrap_or_default()
        );
        plan.note(Note::warning(volume, "VolumeMismatch", text));
        let text = format!(
            "Cannot bind PersistentVolume \"{}\" to requested PersistentVolumeClaim due to incompatible volumeMode.",
            volume.metadata.name.as_deref().unwrap_or_default()
        );
        plan.note(Note::warning(claim, "VolumeMismatch", text));
    }
    plan
}

fn policy(volume: &PersistentVolume) -> &str {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref())
        .unwrap_or("Retain")
}

pub(super) fn phase(volume: &PersistentVolume, phase: &str, note: Option<Note>) -> Plan {
    let before = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    if before == Some(phase) {
        return Plan::nothing();
    }
    let mut updated = volume.clone();
    let status = updated.status.get_or_insert_default();
    status.phase = Some(phase.to_owned());
    status.message = note.as_ref().map(|note| note.message.clone());
    let mut action = Action::update_status(&updated);
    action.on_success = note;
    Plan {
        status: Some(action),
        ..Plan::default()
    }
}

/// Releases the volume of a deleted claim. The `claimRef` stays, so that no other claim gets the data. A released
/// volume may be deleted, so the claim's absence is confirmed by a live read.
fn release_unless_claimed(volume: &PersistentVolume, uid: &str) -> Plan {
    let Some(key) = claim_of(volume).filter(|key| !key.name.is_empty()) else {
        return Plan::waiting("the claimRef names no claim");
    };
    let mut plan = release(volume);
    plan.status = plan
        .status
        .map(|action| action.if_gone::<PersistentVolumeClaim>(&key, uid));
    plan
}

pub(super) fn release(volume: &PersistentVolume) -> Plan {
    let now = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    if !matches!(now, Some("Released" | "Failed")) {
        return phase(volume, "Released", None);
    }
    let mut annotations = volume.metadata.annotations.iter().flatten();
    if annotations.any(|(name, driver)| name == MIGRATED_TO && !driver.is_empty()) {
        return Plan::nothing();
    }
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let is_csi = volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some());
    let failed = match policy(volume) {
        "Delete" if !is_csi && !has(&volume.metadata.annotations, PROVISIONED_BY) => Note::warning(
            volume,
            "VolumeFailedDelete",
            format!(
                "error getting deleter volume plugin for volume \"{name}\": no deletable volume plugin matched"
            ),
        ),
        "Recycle" => Note::warning(
            volume,
            "VolumeFailedRecycle",
            "No recycler plugin found for the volume!",
        ),
        _ => return Plan::nothing(),
    };
    phase(volume, "Failed", Some(failed))
}

/// Reverts a binding whose claim is bound to another volume.
fn unbind(volume: &PersistentVolume) -> Plan {
    let mut updated = volume.clone();
    let spec = updated.spec.get_or_insert_default();
    if has(&volume.metadata.annotations, BOUND_BY_CONTROLLER) {
        spec.claim_ref = None;
        if let Some(annotations) = &mut updated.metadata.annotations {
            annotations.remove(BOUND_BY_CONTROLLER);
        }
    } else if let Some(reference) = &mut spec.claim_ref {
        // The user pre-bound it, so it stays reserved for this name.
        reference.uid = None;
    }
    Plan::of(vec![Action::update(&updated)])
}
