//! The claims pods use, those of their ephemeral volumes included.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Volume};
use keelson_client::{Event, Informer, Key};

/// Index of pods by the claims they use.
pub const INDEX: &str = "claim";

/// See [`INDEX`].
pub fn index(pod: &Pod) -> Vec<String> {
    of_pod(pod).iter().map(ToString::to_string).collect()
}

/// Calls `notify` with each pod that used a deleted claim, which may have to be recreated.
pub fn on_deleted(
    claims: &Informer<PersistentVolumeClaim>,
    pods: &Informer<Pod>,
    notify: impl Fn(&Pod) + Send + Sync + 'static,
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
pub fn of_pod(pod: &Pod) -> Vec<Key> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes
        .filter_map(|volume| name(pod, volume))
        .map(|claim| Key::new(namespace, &claim))
        .collect()
}

/// The claim that a volume refers to, or its ephemeral claim.
pub fn name(pod: &Pod, volume: &Volume) -> Option<String> {
    match &volume.persistent_volume_claim {
        Some(claim) => Some(claim.claim_name.clone()),
        None => volume.ephemeral.as_ref().map(|_| own_name(pod, volume)),
    }
}

/// The name of an ephemeral volume's claim.
pub fn own_name(pod: &Pod, volume: &Volume) -> String {
    format!(
        "{}-{}",
        pod.metadata.name.as_deref().unwrap_or_default(),
        volume.name
    )
}
