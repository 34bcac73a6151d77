//! Implements `persistentVolumeClaimRetentionPolicy` with owner references; the garbage collector deletes the claims.

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use keelson_controller::{Action, Note, packed};

use super::{Observed, identity, ordinals, with_events};
use crate::owner;
use crate::pod_cache::CachedPod;

/// Updates a pod's claims whose owners do not match the policy.
pub(super) fn updates(seen: &Observed, spec: &StatefulSetSpec, pod: &CachedPod) -> Vec<Action> {
    let Some(ordinal) = identity::ordinal(seen.set, pod) else {
        return Vec::new();
    };
    let update = |template| {
        let name = identity::claim_name(seen.set, template, ordinal);
        let wanted = wanted_owner(seen.set, spec, pod, ordinal);
        let updated = with_owner((seen.claim)(&name)?.as_ref(), wanted, seen.set, pod)?;
        let action = with_events(
            seen.set,
            packed::update(&updated),
            "update",
            &format!("Claim {name}"),
        );
        Some(Action {
            on_success: None,
            ..action
        })
    };
    spec.volume_claim_templates
        .iter()
        .flatten()
        .filter_map(update)
        .collect()
}

/// The updates that must precede the deletion of a pod, because they decide whether its claims are deleted with it.
pub(super) fn before_deletion(seen: &Observed, spec: &StatefulSetSpec, pod: &CachedPod) -> Vec<Action> {
    let is_surplus =
        identity::ordinal(seen.set, pod).is_some_and(|ordinal| !ordinals(spec).contains(&ordinal));
    let is_owned_by_pod = |claim: &PersistentVolumeClaim| {
        let mut owners = claim.metadata.owner_references.iter().flatten();
        owners.any(|owner| Some(&owner.uid) == pod.identity.uid.as_ref())
    };
    let mut updates = updates(seen, spec, pod);
    updates.retain(|update| {
        is_surplus || (seen.claim)(&update.target.name).is_some_and(|claim| is_owned_by_pod(&claim))
    });
    updates
}

fn wanted_owner(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    pod: &CachedPod,
    ordinal: i32,
) -> Option<OwnerReference> {
    let policy = spec.persistent_volume_claim_retention_policy.as_ref()?;
    if policy.when_scaled.as_deref() == Some("Delete") && !ordinals(spec).contains(&ordinal) {
        return Some(owner::reference(pod));
    }
    (policy.when_deleted.as_deref() == Some("Delete")).then(|| owner::reference(set))
}

/// The claim with `wanted` in place of its references to the set and the pod; `None` if nothing changes. A claim that
/// something else controls gets no reference, and one of an earlier set or pod is left alone.
fn with_owner(
    claim: &PersistentVolumeClaim,
    wanted: Option<OwnerReference>,
    set: &StatefulSet,
    pod: &CachedPod,
) -> Option<PersistentVolumeClaim> {
    if has_earlier_owner(claim, set, pod) {
        return None;
    }
    let references = claim.metadata.owner_references.iter().flatten().cloned();
    let (ours, mut others): (Vec<_>, Vec<_>) = references
        .partition(|r| [set.metadata.uid.as_ref(), pod.identity.uid.as_ref()].contains(&Some(&r.uid)));
    let wanted = wanted.filter(|_| others.iter().all(|other| other.controller != Some(true)));
    if ours == wanted.as_slice() {
        return None;
    }
    others.extend(wanted);
    let mut updated = claim.clone();
    updated.metadata.owner_references = Some(others);
    Some(updated)
}

/// Whether the claim refers to another set or pod with the name of this one.
fn has_earlier_owner(claim: &PersistentVolumeClaim, set: &StatefulSet, pod: &CachedPod) -> bool {
    let current = [owner::reference(set), owner::reference(pod)];
    claim.metadata.owner_references.iter().flatten().any(|old| {
        current.iter().any(|new| {
            (&old.api_version, &old.kind, &old.name) == (&new.api_version, &new.kind, &new.name)
                && old.uid != new.uid
        })
    })
}

/// An event for each claim of the pod that a `Delete` policy does not apply to, because it belongs to something else.
pub(super) fn conflicts(seen: &Observed, spec: &StatefulSetSpec, pod: &CachedPod) -> Vec<Note> {
    let deletes = spec
        .persistent_volume_claim_retention_policy
        .as_ref()
        .is_some_and(|policy| {
            [policy.when_deleted.as_deref(), policy.when_scaled.as_deref()].contains(&Some("Delete"))
        });
    let Some(ordinal) = identity::ordinal(seen.set, pod).filter(|_| deletes) else {
        return Vec::new();
    };
    let ours = [seen.set.metadata.uid.as_ref(), pod.identity.uid.as_ref()];
    let conflict = |template| {
        let name = identity::claim_name(seen.set, template, ordinal);
        let claim = (seen.claim)(&name)?;
        let is_foreign = owner::controller_of(&claim.metadata).is_some_and(|r| !ours.contains(&Some(&r.uid)));
        (is_foreign || has_earlier_owner(&claim, seen.set, pod)).then(|| {
            let text =
                format!("The retention policy does not apply to claim {name}, which has another owner");
            Note::warning(seen.set, "ConflictingController", text)
        })
    };
    spec.volume_claim_templates
        .iter()
        .flatten()
        .filter_map(conflict)
        .collect()
}

/// Whether a claim of this ordinal, which has no pod, is being deleted, or is about to be with its previous pod.
/// With `whenScaled: Retain`, that pod does not count, because its claims are meant to be used again.
pub(super) fn has_stale_claim(seen: &Observed, spec: &StatefulSetSpec, ordinal: i32) -> bool {
    let templates = spec.volume_claim_templates.iter().flatten();
    let mut claims =
        templates.filter_map(|template| (seen.claim)(&identity::claim_name(seen.set, template, ordinal)));
    let policy = spec.persistent_volume_claim_retention_policy.as_ref();
    let deletes = policy.is_some_and(|policy| policy.when_scaled.as_deref() == Some("Delete"));
    let is_previous_pod = |owner: &OwnerReference| {
        owner.api_version == "v1"
            && owner.kind == "Pod"
            && owner.name == identity::pod_name(seen.set, ordinal)
    };
    claims.any(|claim| {
        let mut owners = claim.metadata.owner_references.iter().flatten();
        claim.metadata.deletion_timestamp.is_some() || (deletes && owners.any(is_previous_pod))
    })
}
