//! Matches PersistentVolumes to claims, for the binder and the scheduler.
//!
//! A volume whose `claimRef` names the claim wins. Otherwise the one with the fewest access modes does, then the smallest.

use std::cmp::Reverse;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};
use keelson_machinery::quantity::Quantity;

use crate::selector;

/// Marks a claim whose binding is complete.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Marks a binding that the control plane chose, and may therefore undo.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// The node for which a claim is to be provisioned. A provisioner that cannot serve the node removes it.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The deprecated form of `storageClassName`.
const BETA_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// Whether a StorageClass is marked as the default. `annotation` looks one up by its key.
pub fn is_default_class<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> bool {
    let marks = [
        "storageclass.kubernetes.io/is-default-class",
        "storageclass.beta.kubernetes.io/is-default-class",
    ];
    marks.into_iter().any(|key| annotation(key) == Some("true"))
}

/// Of the classes that are marked as the default, that with the least rank applies: the newest, then the first by name.
pub fn default_class_rank<Time: Ord>(created: Time, name: &str) -> (Reverse<Time>, &str) {
    (Reverse(created), name)
}

/// The class a claim asks for; empty for none.
pub fn claim_class(claim: &PersistentVolumeClaim) -> &str {
    stated_class(claim).unwrap_or_default()
}

/// The class in a claim. An empty name asks for no class, while a claim without a name takes the default one.
pub fn stated_class(claim: &PersistentVolumeClaim) -> Option<&str> {
    let beta = claim
        .metadata
        .annotations
        .as_ref()
        .and_then(|a| a.get(BETA_CLASS));
    let spec = claim.spec.as_ref();
    beta.or_else(|| spec?.storage_class_name.as_ref())
        .map(String::as_str)
}

/// The class of a volume; empty for none.
pub fn volume_class(volume: &PersistentVolume) -> &str {
    let beta = volume
        .metadata
        .annotations
        .as_ref()
        .and_then(|a| a.get(BETA_CLASS));
    let spec = volume.spec.as_ref();
    beta.or_else(|| spec?.storage_class_name.as_ref())
        .map_or("", String::as_str)
}

/// Whether a volume is reserved for this very claim, by its user or by the controller.
pub fn names(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    reference.is_some_and(|reference| {
        reference.name == claim.metadata.name
            && reference.namespace == claim.metadata.namespace
            && (reference.uid.as_ref().is_none_or(String::is_empty) || reference.uid == claim.metadata.uid)
    })
}

/// The size a volume has.
pub fn capacity(spec: &PersistentVolumeSpec) -> Option<Quantity> {
    let storage = spec.capacity.as_ref()?.get("storage")?;
    Quantity::parse(&storage.0).ok()
}

/// The size a claim requests.
pub fn requested(claim: &PersistentVolumeClaim) -> Quantity {
    let requests = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    let storage = requests.and_then(|requests| requests.get("storage"));
    storage
        .and_then(|storage| Quantity::parse(&storage.0).ok())
        .unwrap_or(Quantity::ZERO)
}

fn is_large_enough(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let capacity = volume.spec.as_ref().and_then(capacity);
    capacity.is_some_and(|capacity| capacity >= requested(claim))
}

/// Why a volume does not do for a claim, in upstream's words.
pub fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    if !is_large_enough(volume, claim) {
        return Some("requested PV is too small");
    }
    if volume_class(volume) != claim_class(claim) {
        return Some("storageClassName does not match");
    }
    other_kind(volume, claim)
}

/// Why a volume could not be used as the claim says, whatever its size and class.
fn other_kind(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let (spec, wanted) = (volume.spec.as_ref()?, claim.spec.as_ref()?);
    let mode = |mode: &Option<String>| mode.clone().unwrap_or_else(|| "Filesystem".to_owned());
    let attributes = |class: &Option<String>| class.clone().unwrap_or_default();
    let offered = spec.access_modes.as_deref().unwrap_or_default();
    let mut asked = wanted.access_modes.iter().flatten();
    if attributes(&spec.volume_attributes_class_name) != attributes(&wanted.volume_attributes_class_name) {
        Some("volumeAttributesClassName does not match")
    } else if mode(&spec.volume_mode) != mode(&wanted.volume_mode) {
        Some("incompatible volumeMode")
    } else if !asked.all(|mode| offered.contains(mode)) {
        Some("incompatible accessMode")
    } else {
        None
    }
}

/// Whether the volume is Available, unreserved and not being deleted.
pub fn is_available(volume: &PersistentVolume) -> bool {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    phase == Some("Available")
        && volume.metadata.deletion_timestamp.is_none()
        && volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none())
}

/// Whether the volume is available and satisfies the claim.
pub fn is_available_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let selected = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    is_available(volume)
        && selected.is_none_or(|s| selector::matches(s, volume.metadata.labels.as_ref()))
        && mismatch(volume, claim).is_none()
}

/// The volume a claim is to be bound to. With `only_reserved` none is chosen that does not name the claim: the scheduler
/// chooses, once it knows the node.
pub fn best<'a>(
    claim: &PersistentVolumeClaim,
    volumes: &'a [Arc<PersistentVolume>],
    only_reserved: bool,
) -> Option<&'a Arc<PersistentVolume>> {
    let alive = || volumes.iter().filter(|v| v.metadata.deletion_timestamp.is_none());
    let reserved = |volume: &&Arc<PersistentVolume>| {
        names(volume, claim) && is_large_enough(volume, claim) && other_kind(volume, claim).is_none()
    };
    // A reserved volume need not have the class of its claim.
    let reserved = alive().find(reserved);
    if only_reserved || reserved.is_some() {
        return reserved;
    }
    alive()
        .filter(|volume| is_available_for(volume, claim))
        .min_by_key(|volume| {
            let spec = volume.spec.as_ref();
            let modes = spec
                .and_then(|spec| spec.access_modes.as_ref())
                .map_or(0, Vec::len);
            (modes, spec.and_then(capacity), &volume.metadata.name)
        })
}
