//! Notices claims whose file systems wait for an expansion.
//!
//! Kubelets may not watch claims, so the claims of mounted volumes are read every `syncFrequency`.

use crate::pods::RefreshVolumes;
use crate::resources::volumes::{Volumes, claims};
use crate::rules::pod;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::Api;
use std::sync::Arc;
use std::time::Duration;

/// What the expansion loop uses.
pub(crate) struct Inputs {
    pub client: kube::Client,
    pub volumes: Volumes,
    pub period: Duration,
}

/// Refreshes the volumes of pods whose claims wait for an expansion.
pub(crate) async fn run(inputs: Inputs, pods: Arc<dyn RefreshVolumes>) {
    loop {
        tokio::time::sleep(inputs.period).await;
        let mut users = pods.staying();
        users.retain(|pod| inputs.volumes.has_expandable(pod::uid(pod)));
        for pod in users {
            let api: Api<PersistentVolumeClaim> =
                Api::namespaced(inputs.client.clone(), pod::namespace(&pod));
            for volume in pod::spec(&pod).volumes.as_deref().unwrap_or_default() {
                if let Some(name) = claims::name(&pod, volume)
                    && api.get(&name).await.is_ok_and(|claim| awaits_node(&claim))
                {
                    pods.volumes_changed(&[pod::uid(&pod).to_owned()].into());
                }
            }
        }
    }
}

/// Whether the resizer has enlarged the volume and waits for the node.
fn awaits_node(claim: &PersistentVolumeClaim) -> bool {
    let mut conditions = claim
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let states = claim
        .status
        .iter()
        .flat_map(|status| &status.allocated_resource_statuses);
    conditions.any(|condition| condition.type_ == "FileSystemResizePending")
        || states.flatten().any(|(_, state)| state == "NodeResizePending")
}
