//! Keeps a running static pod's status in its directory, where a restarted kubelet finds it.
//!
//! Other pods have theirs in the API. A mirror cannot serve for that, because the API server may be down.

use super::Worker;
use crate::resources::volumes::pod_dir;
use crate::rules::plan::Phase;
use crate::rules::pod;
use crate::rules::runtime::state::PodSeen;
use crate::system::checkpoint;
use crate::worker::probes::remembered;
use k8s_openapi::api::core::v1::PodStatus;
use std::path::PathBuf;
use std::{fs, io};

impl Worker {
    /// The record counts only as long as the sandbox runs: after a reboot a static pod starts afresh.
    fn static_status_path(&self, runtime: &PodSeen) -> Option<PathBuf> {
        let applies =
            pod::is_static(&self.pod) && self.phase == Phase::Syncing && runtime.ready_sandbox().is_some();
        applies.then(|| pod_dir(&self.host.settings.root_dir, pod::uid(&self.pod)).join("status.json"))
    }

    /// Records a changed status. It need not survive a power cut, so it is not synced.
    pub(super) fn save_static_status(&self, status: &PodStatus) {
        let path = self.static_status_path(&self.seen.runtime);
        let Some(path) = path.filter(|_| self.reported.as_ref() != Some(status)) else {
            return;
        };
        let write = || -> io::Result<()> {
            let temporary = path.with_extension("tmp");
            fs::write(&temporary, serde_json::to_vec(status)?)?;
            keelson_base::durable::rename_unsynced(temporary, &path)
        };
        if let Err(error) = write() {
            tracing::warn!(pod = %pod::full_name(&self.pod), %error, "cannot record a static pod's status");
        }
    }

    /// Continues from the recorded status, unless this worker has reported one.
    pub(super) fn restore_static_status(&mut self, runtime: &PodSeen) {
        let Some(path) = self
            .static_status_path(runtime)
            .filter(|_| self.reported.is_none())
        else {
            return;
        };
        self.reported = checkpoint::read(&path).unwrap_or_else(|error| {
            tracing::warn!(pod = %pod::full_name(&self.pod), %error, "cannot read a static pod's status");
            None
        });
        self.seen.superseded.extend(remembered::superseded(&self.basis()));
    }
}
