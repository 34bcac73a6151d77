//! Stops the pods that were force-deleted while the kubelet was down, before their replacements start.

use std::collections::HashSet;

use keelson_proto::cri::v1::{ContainerFilter, ContainerState, PodSandboxFilter};

use crate::resources::cri::Cri;
use crate::rules::pod;
use crate::rules::runtime::labels;

/// The time between SIGTERM and SIGKILL, as for any forced deletion.
const GRACE_S: i64 = 1;

/// Stops the containers of the API server's pods that are not `known`. Garbage collection removes the rest of them, and
/// static pods whose manifest is gone.
pub(super) async fn stop(cri: &Cri, known: &HashSet<String>) -> Result<(), tonic::Status> {
    let sandboxes = cri.list_pod_sandbox(PodSandboxFilter::default()).await?;
    let orphans = sandboxes.iter().filter(|sandbox| {
        sandbox
            .annotations
            .get(pod::CONFIG_SOURCE)
            .is_some_and(|source| source == "api")
            && sandbox
                .labels
                .get(labels::POD_UID)
                .is_some_and(|uid| !known.contains(uid))
    });
    let orphans: HashSet<&str> = orphans.map(|sandbox| sandbox.id.as_str()).collect();
    let containers = cri.list_containers(ContainerFilter::default()).await?;
    let running = containers.iter().filter(|container| {
        container.state() == ContainerState::ContainerRunning
            && orphans.contains(container.pod_sandbox_id.as_str())
    });
    let stops = running.map(|container| cri.stop_container(&container.id, GRACE_S));
    futures::future::join_all(stops).await.into_iter().collect()
}
