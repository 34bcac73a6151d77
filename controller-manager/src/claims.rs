//! The claims pods use, those of their ephemeral volumes included.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Event, Informer, Key};

use crate::owner;
use crate::pod_cache::{CachedPod, ClaimVolume};

/// Index of pods by the claims they use.
pub const INDEX: &str = "claim";

/// See [`INDEX`].
pub fn index(pod: &CachedPod) -> Vec<String> {
    of_pod(pod).iter().map(ToString::to_string).collect()
}

/// Calls `notify` with each pod that used a deleted claim, which may have to be recreated.
pub fn on_deleted(
    claims: &Informer<PersistentVolumeClaim>,
    pods: &Informer<CachedPod>,
    notify: impl Fn(&CachedPod) + Send + Sync + 'static,
) {
    pods.add_index(INDEX, index);
    let pods = pods.clone();
    claims.on(move |event| {
        if let Event::Deleted(claim) = event {
            let users = pods.by_index(INDEX, &Key::of(claim.as_ref()).to_string());
            users.iter().for_each(|pod| notify(pod));
        }
    });
}

/// The claims a pod names.
pub fn of_pod(pod: &CachedPod) -> Vec<Key> {
    let namespace = pod.identity.namespace.as_deref().unwrap_or_default();
    let key = |volume: &ClaimVolume| match volume {
        ClaimVolume::Persistent { claim_name } => Key::new(namespace, claim_name),
        ClaimVolume::Ephemeral { volume_name } => Key::new(namespace, &own_name(&pod.identity, volume_name)),
    };
    pod.spec.claims.iter().map(key).collect()
}

/// Whether the pod is the claim's controller.
pub(crate) fn is_controlled_by(claim: &PersistentVolumeClaim, pod: &CachedPod) -> bool {
    owner::controller_of(&claim.metadata).is_some_and(|owner| Some(&owner.uid) == pod.identity.uid.as_ref())
}

/// Whether a pod of the claim's namespace may mount it. An ephemeral volume never uses the claim of another pod, such
/// as an earlier one with the same name.
pub(crate) fn is_used_by(claim: &PersistentVolumeClaim, pod: &CachedPod) -> bool {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    pod.spec.claims.iter().any(|volume| match volume {
        ClaimVolume::Persistent { claim_name } => **claim_name == *name,
        ClaimVolume::Ephemeral { volume_name } => {
            own_name(&pod.identity, volume_name) == name && is_controlled_by(claim, pod)
        }
    })
}

/// Whether a `persistentVolumeClaim` volume of the pod has the claim's name.
pub(crate) fn is_named_by(claim: &PersistentVolumeClaim, pod: &CachedPod) -> bool {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let mut volumes = pod.spec.claims.iter();
    volumes.any(|volume| matches!(volume, ClaimVolume::Persistent { claim_name } if **claim_name == *name))
}

/// The name of the claim of a pod's ephemeral volume.
pub fn own_name(pod: &ObjectMeta, volume_name: &str) -> String {
    format!("{}-{volume_name}", pod.name.as_deref().unwrap_or_default())
}
