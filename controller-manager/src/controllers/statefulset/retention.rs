//! Implements `persistentVolumeClaimRetentionPolicy` with owner references; the garbage collector deletes the claims.

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use keelson_controller::Action;

use super::{Observed, identity, ordinals, with_events};
use crate::owner;
use crate::pod_cache::CachedPod;

/// Updates a pod's claims whose owners do not match the policy. This must precede the deletion of the pod.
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
            Action::update(&updated),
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
/// something else controls gets no reference.
fn with_owner(
    claim: &PersistentVolumeClaim,
    wanted: Option<OwnerReference>,
    set: &StatefulSet,
    pod: &CachedPod,
) -> Option<PersistentVolumeClaim> {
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

/// Whether a claim of this ordinal, which has no pod, is about to be deleted with its previous pod.
pub(super) fn has_stale_claim(seen: &Observed, spec: &StatefulSetSpec, ordinal: i32) -> bool {
    let templates = spec.volume_claim_templates.iter().flatten();
    let mut claims =
        templates.filter_map(|template| (seen.claim)(&identity::claim_name(seen.set, template, ordinal)));
    claims.any(|claim| {
        owner::controller_of(&claim.metadata)
            .is_some_and(|owner| owner.kind == "Pod" && owner.name == identity::pod_name(seen.set, ordinal))
    })
}
