//! Frees disk space without evicting: first dead containers with their layers and logs, then unused images.

use super::Inputs;
use crate::loops::{garbage, image_gc};
use crate::pods::EvictPods;
use crate::resources::cri;
use crate::rules::eviction::choice::HeldImage;
use crate::rules::eviction::rank::Parts;
use crate::rules::pod;
use crate::rules::runtime::labels;
use crate::settings::limits;
use crate::worker::removal;
use k8s_openapi::api::core::v1::Pod;
use keelson_proto::cri::v1::PodSandboxFilter;
use std::collections::HashSet;
use std::sync::Arc;

/// The result of one attempt.
#[derive(Default)]
pub(super) struct Outcome {
    /// Pods that have stopped or are gone still had containers or logs.
    pub had_dead_pods: bool,
    pub removed_images: bool,
    pub has_failed: bool,
    /// The images that remain because pods use them.
    pub held: Vec<HeldImage>,
}

impl Outcome {
    /// Whether nothing was left to remove.
    pub(super) fn is_empty(&self) -> bool {
        !self.had_dead_pods && !self.removed_images && !self.has_failed
    }
}

/// Removes what is unused of `parts`. Does not wait for the pods' workers.
pub(super) async fn run(inputs: &Inputs, pods: &dyn EvictPods, parts: Parts) -> Outcome {
    let mut outcome = Outcome::default();
    // A dead container also keeps its image in use.
    if parts.layers || parts.logs || parts.images {
        match remove_dead_pods(inputs, pods).await {
            Ok(found) => outcome.had_dead_pods = found,
            Err(status) => {
                tracing::warn!(error = %cri::describe(&status), "failed to list dead containers");
                outcome.has_failed = true;
            }
        }
    }
    if parts.images {
        match image_gc::free_all(&inputs.images, pods).await {
            Ok((bytes, held)) => (outcome.removed_images, outcome.held) = (bytes > 0, held),
            Err(status) => {
                tracing::warn!(error = %cri::describe(&status), "failed to remove unused images");
                outcome.has_failed = true;
            }
        }
    }
    outcome
}

/// Returns whether there were any.
async fn remove_dead_pods(inputs: &Inputs, pods: &dyn EvictPods) -> Result<bool, tonic::Status> {
    let sandboxes = inputs.cri.list_pod_sandbox(PodSandboxFilter::default()).await?;
    let owners = sandboxes.iter().filter_map(|one| one.labels.get(labels::POD_UID));
    let mut with_files: HashSet<String> = owners.cloned().collect();
    let has_orphans = pods.uids().is_some_and(|live| !with_files.is_subset(&live));
    let logs = removal::log_directories(&inputs.settings.pod_logs_dir);
    with_files.extend(logs.into_iter().map(|(uid, _)| uid));
    let uids = |pods: Vec<Arc<Pod>>| -> HashSet<String> {
        pods.iter().map(|pod| pod::uid(pod).to_owned()).collect()
    };
    let ended = &(&uids(pods.list()) - &uids(pods.running())) & &with_files;
    ended.iter().for_each(|uid| pods.reclaim(uid));
    // A sandbox that cannot be stopped must not hold up eviction.
    let collected = tokio::time::timeout(
        limits::EVICTION_INTERVAL,
        garbage::collect_containers(&inputs.cri, pods, &sandboxes),
    );
    if !matches!(collected.await, Ok(Ok(_))) {
        tracing::warn!("container garbage collection failed or timed out under disk pressure");
    }
    Ok(has_orphans || !ended.is_empty())
}
