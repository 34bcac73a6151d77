//! Reads the pod's sandboxes and containers from the runtime.

use super::{Worker, termination_message};
use crate::resources::cri;
use crate::rules::node::pod_range;
use crate::rules::pod;
use crate::rules::runtime::labels;
use crate::rules::runtime::state::{self, ContainerSeen, ContainerState, PodSeen};
use crate::worker::probes::remembered;
use keelson_proto::cri::v1::{ContainerFilter, ContainerStatus, PodSandboxFilter, Signal};
use std::collections::HashMap;
use tonic::Code;

impl Worker {
    /// Everything with the pod's uid: after a restart, and when events may have been missed.
    pub(super) async fn observe_all(&mut self) {
        match self.list().await {
            Ok(seen) => {
                self.restore_static_status(&seen);
                let prefix = &self.host.settings.runtime_name;
                for (id, verdicts) in remembered::verdicts(&self.basis(), &seen, prefix) {
                    self.seen.probes.entry(id).or_insert(verdicts);
                }
                for (id, resources) in remembered::resources(&self.pod, &seen) {
                    self.seen.applied.entry(id).or_insert(resources);
                }
                self.seen
                    .applied
                    .retain(|id, _| seen.containers.iter().any(|c| c.id == *id));
                self.seen
                    .superseded
                    .retain(|id, _| seen.containers.iter().any(|c| c.id == *id));
                self.seen
                    .probes
                    .retain(|id, _| seen.containers.iter().any(|c| c.id == *id));
                self.stopped_unknown
                    .retain(|id, _| seen.containers.iter().any(|c| c.id == *id));
                self.replace_runtime_state(seen);
                (self.adopted, self.is_stale) = (true, false);
            }
            Err(status) => {
                tracing::warn!(pod = %pod::full_name(&self.pod), error = %cri::describe(&status),
                    "failed to read the pod's runtime state");
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                self.note_failed_reading();
            }
        }
    }

    fn note_failed_reading(&mut self) {
        self.is_stale = true;
        self.mailbox.put_relist();
    }

    async fn list(&mut self) -> Result<PodSeen, tonic::Status> {
        let selector = HashMap::from([(labels::POD_UID.to_owned(), pod::uid(&self.pod).to_owned())]);
        let filter = PodSandboxFilter {
            label_selector: selector.clone(),
            ..PodSandboxFilter::default()
        };
        let mut seen = PodSeen::default();
        for sandbox in self.host.cri.list_pod_sandbox(filter).await? {
            match self.host.cri.pod_sandbox_status(&sandbox.id).await {
                Ok(status) => seen.sandboxes.push(self.sandbox_from(&status).await),
                Err(status) if status.code() == Code::NotFound => {}
                Err(status) => return Err(status),
            }
        }
        let filter = ContainerFilter {
            label_selector: selector,
            ..ContainerFilter::default()
        };
        for container in self.host.cri.list_containers(filter).await? {
            match self.host.cri.container_status(&container.id).await {
                Ok(status) => seen
                    .containers
                    .push(self.container_from(&container.pod_sandbox_id, &status)),
                Err(status) if status.code() == Code::NotFound => {}
                Err(status) => return Err(status),
            }
        }
        if self.listed.is_none() && !seen.sandboxes.is_empty() {
            // The sandbox of an earlier process stays, even if it does not fit.
            _ = self.take_room_in_lists();
        }
        seen.sort();
        Ok(seen)
    }

    /// One container, or the sandbox of that id, again.
    pub(super) async fn observe_container(&mut self, id: &str) {
        if self.seen.runtime.sandboxes.iter().any(|s| s.id == id) {
            return self.observe_sandbox(id).await;
        }
        if self.pruned.contains(id) {
            return;
        }
        let sandbox = self
            .seen
            .runtime
            .containers
            .iter()
            .find(|c| c.id == id)
            .map(|c| c.sandbox_id.clone())
            .or_else(|| self.seen.runtime.sandbox().map(|s| s.id.clone()));
        match self.host.cri.container_status(id).await {
            Ok(status) => {
                let seen = self.container_from(&sandbox.unwrap_or_default(), &status);
                self.seen.runtime.put_container(seen);
            }
            Err(status) if status.code() == Code::NotFound => {
                self.seen.runtime.containers.retain(|c| c.id != id)
            }
            Err(_) => self.note_failed_reading(),
        }
    }

    pub(super) async fn observe_sandbox(&mut self, id: &str) {
        match self.host.cri.pod_sandbox_status(id).await {
            Ok(status) => {
                let sandbox = self.sandbox_from(&status).await;
                self.seen.runtime.put_sandbox(sandbox);
            }
            Err(status) if status.code() == Code::NotFound => {
                self.seen.runtime.sandboxes.retain(|s| s.id != id)
            }
            Err(_) => self.note_failed_reading(),
        }
    }

    /// Addresses from an earlier pod range are left out, so that the planner replaces the sandbox.
    async fn sandbox_from(&self, status: &keelson_proto::cri::v1::PodSandboxStatus) -> state::SandboxSeen {
        let mut sandbox = state::sandbox(status);
        let node = self.host.node.get("", &self.host.settings.node_name);
        if let Some(node) = node.filter(|node| pod_range::predates_ranges(&sandbox, node))
            && let Ok(loaded) = self.loaded_networks(Some(&sandbox.id)).await
            && pod_range::is_outdated(&sandbox, &node, &loaded)
        {
            sandbox.ips.clear();
        }
        sandbox.ips = pod_range::pod_ips(&sandbox.ips, &self.host.settings.host_ips);
        sandbox
    }

    /// The CNI networks of new sandboxes, or of an existing one.
    pub(super) async fn loaded_networks(
        &self,
        sandbox_id: Option<&str>,
    ) -> Result<serde_json::Value, tonic::Status> {
        match self.host.settings.runtime_name.as_str() {
            "cri-o" => Ok(crate::resources::cni_networks::of_crio(sandbox_id)),
            _ => self.host.cri.loaded_networks().await,
        }
    }

    fn container_from(&mut self, sandbox: &str, status: &ContainerStatus) -> ContainerSeen {
        if status.stop_signal() != Signal::RuntimeDefault {
            self.stop_signals
                .insert(status.id.clone(), status.stop_signal().as_str_name());
        }
        let mut seen = state::container(sandbox, status);
        match self.stopped_unknown.get(&seen.id) {
            Some(at) if seen.state == ContainerState::Unknown => seen.note_stop(*at),
            _ => _ = self.stopped_unknown.remove(&seen.id),
        }
        self.complete(seen)
    }

    /// Adds the termination message of a container that ended.
    fn complete(&self, mut seen: ContainerSeen) -> ContainerSeen {
        if seen.state != ContainerState::Exited {
            return seen;
        }
        let Some(member) = pod::find(&self.pod, &seen.name) else {
            return seen;
        };
        let message = self
            .termination_file(&seen)
            .map(|path| termination_message::from_file(&path))
            .unwrap_or_default();
        let fallback =
            member.container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
        let message = match message.is_empty() && fallback && seen.exit_code != 0 {
            true => termination_message::from_log(seen.log_path.as_ref()),
            false => message,
        };
        if !seen.message.is_empty() && !message.is_empty() {
            seen.message.push_str(": ");
        }
        seen.message.push_str(&message);
        seen
    }

    fn termination_file(&self, seen: &ContainerSeen) -> Option<std::path::PathBuf> {
        let dir = crate::resources::volumes::pod_dir(&self.host.settings.root_dir, pod::uid(&self.pod));
        Some(
            dir.join("containers")
                .join(&seen.name)
                .join(format!("{:08x}", seen.attempt)),
        )
    }
}
