//! Removes the containers and logs of a pod that has ended, when the node needs their space.
//!
//! The containers are the evidence that the pod has run. They go only once its final status is in the API or on disk.

use super::{Worker, removal};
use crate::resources::shares::Owner;
use crate::resources::{cri, final_statuses};
use crate::rules::plan::{PodEvent, next_phase};
use crate::rules::pod;
use std::io;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("cannot record the final status: {0}")]
    Record(#[from] io::Error),
    #[error("{}", cri::describe(.0))]
    Runtime(#[from] tonic::Status),
}

impl Worker {
    /// Ends the pod at once if an earlier worker has recorded its final status.
    pub(super) fn restore_final_status(&mut self) {
        let (root, uid) = (&self.host.settings.root_dir, pod::uid(&self.pod));
        if !final_statuses::exists(root, uid) {
            return;
        }
        match final_statuses::read(root, uid) {
            Ok(status) => self.reported = Some(status),
            Err(error) => {
                tracing::warn!(pod = %pod::full_name(&self.pod), %error, "cannot read the pod's final status")
            }
        }
        self.phase = next_phase(self.phase, PodEvent::Finished);
    }

    /// Does the removal if it was requested. `must_reclaim` stays set after a failure.
    pub(super) async fn reclaim(&mut self) {
        if !self.must_reclaim {
            return;
        }
        let result = self.remove_containers().await;
        // The status does not depend on the logs, and their space may be needed to record it.
        removal::remove_pod_logs(&self.host, pod::uid(&self.pod));
        let pod = pod::full_name(&self.pod);
        match &result {
            Ok(()) => tracing::info!(pod, "removed the containers and logs of a pod that has ended"),
            Err(error) => {
                tracing::warn!(pod, %error, "failed to remove the containers of a pod that has ended; retrying")
            }
        }
        self.must_reclaim = result.is_err();
    }

    async fn remove_containers(&self) -> Result<(), Error> {
        let (host, uid) = (&self.host, pod::uid(&self.pod));
        // A static pod that was preempted or shut down is meant to return.
        let may_return = pod::is_static(&self.pod) && self.known.disrupted.is_some();
        let is_safe = may_return || self.mailbox.is_gone() || host.sender.has_stored_final(uid);
        if let Some(status) = self.reported.clone().filter(|_| !is_safe) {
            let (root, uid) = (host.settings.root_dir.clone(), uid.to_owned());
            let written = tokio::task::spawn_blocking(move || final_statuses::write(&root, &uid, &status));
            written.await.map_err(io::Error::from)??;
        }
        // Many finished pods may be asked at once, but a victim must not queue behind them.
        let _permit = match self.evicted.is_empty() {
            true => Some(host.turns.removal_for(Owner::of(&self.pod)).await),
            false => None,
        };
        Ok(removal::remove_sandboxes(&host.cri, uid).await?)
    }
}
