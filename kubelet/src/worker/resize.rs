//! Applies in-place resizes to the pod's cgroup and its running containers.

use super::Worker;
use crate::resources::activity::{self, ACTIVITY};
use crate::resources::cri;
use crate::rules::allocation::Pending;
use crate::rules::runtime::resources;
use crate::rules::runtime::state::ContainerState;
use crate::rules::{plan, pod};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Container;
use keelson_client::EventType;
use keelson_proto::cri::v1::UpdatePodSandboxResourcesRequest;
use serde_json::{Value, json};

const RETRY: SignedDuration = SignedDuration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum ResizeError {
    #[error("{}", cri::describe(.0))]
    Runtime(#[from] tonic::Status),
    #[error("cannot update the pod's cgroup: {0}")]
    Cgroup(#[from] std::io::Error),
    #[error(
        "cannot decrease memory limits: attempting to set container {name:?} memory limit ({limit}) below \
         current usage ({usage})"
    )]
    BelowUsage { name: String, limit: u64, usage: u64 },
}

impl Worker {
    /// Applies a running container's allocated resources. A failure is reported and retried.
    pub(super) async fn resize_container(&mut self, id: &str, name: &str) {
        let Some(container) = pod::find(&self.pod, name).map(|m| m.container.into_owned()) else {
            return;
        };
        match self.apply(&[(id, &container)]).await {
            Ok(()) => {
                self.announce_limits().await;
                self.seen.retry_at.remove(name);
                self.seen
                    .applied
                    .insert(id.to_owned(), container.resources.unwrap_or_default());
            }
            Err(error) => {
                let at = self.resize_failed(&error);
                self.seen.retry_at.insert(name.to_owned(), at);
            }
        }
    }

    /// Applies pod-level resources, which also bound the containers that have no limits of their own.
    pub(super) async fn resize_pod(&mut self) {
        let running = pod::workload_containers(&self.pod).filter_map(|container| {
            let latest = self.seen.runtime.latest(&container.name)?;
            (latest.state == ContainerState::Running).then_some((latest.id.as_str(), container))
        });
        let running: Vec<_> = running.collect();
        match self.apply(&running).await {
            Ok(()) => {
                self.announce_limits().await;
                self.seen
                    .applied_to_pod
                    .clone_from(&pod::spec(&self.pod).resources);
            }
            Err(error) => self.seen.pod_resize_retry_at = Some(self.resize_failed(&error)),
        }
    }

    async fn apply(&self, containers: &[(&str, &Container)]) -> Result<(), ResizeError> {
        let wanted = |container| {
            let mut wanted = resources::of_container(&self.pod, container, &self.host.settings.limits);
            self.host.cgroups.adapt(&self.pod, container, &mut wanted);
            wanted
        };
        for (id, container) in containers {
            let limit = wanted(container).memory_limit_in_bytes.unsigned_abs();
            let memory = self
                .host
                .cri
                .container_stats(id)
                .await?
                .memory
                .unwrap_or_default();
            let usage = memory.working_set_bytes.unwrap_or_default().value;
            if limit > 0 && usage > limit {
                return Err(ResizeError::BelowUsage {
                    name: container.name.clone(),
                    limit,
                    usage,
                });
            }
        }
        // On cgroup v1 a parent's quota can grow only before its children's and shrink only after, so it is set twice.
        self.update_cgroup().await?;
        for (id, container) in containers {
            self.host
                .cri
                .update_container_resources(id, wanted(container))
                .await?;
        }
        Ok(self.update_cgroup().await?)
    }

    /// Creates the pod's cgroup or updates its limits.
    pub(super) async fn update_cgroup(&self) -> std::io::Result<()> {
        let (host, pod) = (self.host.clone(), self.pod.clone());
        let operation = if self.sandbox_config.is_some() || self.running_noted {
            "update"
        } else {
            "create"
        };
        self.in_flight
            .spawn_blocking(move || host.metrics.cgroup(operation, || host.cgroups.create_pod(&pod)))
            .await?
    }

    /// Whether the pod's totals differ from those that its sandbox was last given.
    pub(super) fn has_new_limits(&self) -> bool {
        self.sandbox_limits != resources::of_pod(&self.pod)
    }

    /// Tells the runtime, and through it its plugins, that the pod's cgroup has new limits. Few runtimes implement this.
    pub(super) async fn announce_limits(&mut self) {
        let limits = resources::of_pod(&self.pod);
        let has_changed = std::mem::replace(&mut self.sandbox_limits, limits) != limits;
        let Some(id) = self
            .seen
            .runtime
            .sandbox()
            .filter(|_| has_changed)
            .map(|it| it.id.clone())
        else {
            return;
        };
        let linux = self.current_sandbox_config().linux;
        let overhead = linux.and_then(|linux| linux.overhead).unwrap_or_default();
        let mut own = self.host.cgroups.limits(&self.host.cgroups.pod_parent(&self.pod));
        if overhead.cpu_shares > 0 {
            own.cpu_shares = resources::shares_without(own.cpu_shares, overhead.cpu_shares);
        }
        if own.cpu_quota > 0 {
            own.cpu_quota -= overhead.cpu_quota;
        }
        if own.memory_limit_in_bytes > 0 {
            own.memory_limit_in_bytes -= overhead.memory_limit_in_bytes;
        }
        let request = UpdatePodSandboxResourcesRequest {
            pod_sandbox_id: id,
            overhead: Some(overhead),
            resources: Some(own),
        };
        if let Err(status) = self.host.cri.update_pod_sandbox_resources(request).await {
            tracing::debug!(error = %cri::describe(&status), "failed to tell the runtime of a pod's new limits");
        }
    }

    /// Reports a failure and returns when to retry.
    fn resize_failed(&mut self, error: &ResizeError) -> Timestamp {
        self.known.resize_failed = Some(error.to_string());
        self.time_resize(false);
        self.resize_event(
            EventType::Warning,
            "ResizeError",
            "error",
            self.known.resize_failed.as_deref(),
        );
        Timestamp::now() + RETRY
    }

    fn time_resize(&self, success: bool) {
        let Some(began) = self.resize_began else { return };
        let labels = activity::labels(&[("success", &success.to_string())]);
        ACTIVITY
            .resizes
            .get_or_create(&labels)
            .observe(began.elapsed().as_secs_f64() * 1e3);
    }

    /// Emits the events for the start and the end of a resize.
    pub(super) fn note_resize_progress(&mut self) {
        if plan::is_resizing(&self.pod, &self.seen) {
            self.begin_resize();
            self.resize_began.get_or_insert_with(std::time::Instant::now);
        } else if std::mem::take(&mut self.resize_announced) {
            self.known.resize_failed = None;
            self.time_resize(true);
            self.resize_began = None;
            self.resize_event(EventType::Normal, "ResizeCompleted", "completed", None);
        }
    }

    pub(super) fn begin_resize(&mut self) {
        // It holds the pod's totals.
        self.sandbox_config = None;
        if !std::mem::replace(&mut self.resize_announced, true) {
            self.resize_event(EventType::Normal, "ResizeStarted", "started", None);
        }
    }

    /// Records why the node cannot accept the requested resize.
    pub(super) fn note_pending_resize(&mut self, pending: Option<Pending>) {
        if let Some(new) = pending.as_ref().filter(|_| pending != self.known.resize_pending) {
            self.resize_event(
                EventType::Warning,
                &format!("Resize{}", new.reason),
                new.reason,
                Some(&new.message),
            );
        }
        self.known.resize_pending = pending;
    }

    fn resize_event(&self, type_: EventType, reason: &str, state: &str, error: Option<&str>) {
        let list = |containers: &[Container]| -> Value {
            containers
                .iter()
                .map(|c| json!({"name": c.name, "resources": c.resources.clone().unwrap_or_default()}))
                .collect()
        };
        let inits = Some(pod::init_containers(&self.pod)).filter(|inits| !inits.is_empty());
        // In upstream's order, which a JSON map would not keep.
        let fields = [
            ("initContainers", inits.map(list)),
            ("containers", Some(list(pod::containers(&self.pod)))),
            ("generation", self.pod.metadata.generation.map(Value::from)),
            ("error", error.map(Value::from)),
        ];
        let fields = fields
            .into_iter()
            .filter_map(|(key, value)| Some(format!("\"{key}\":{}", value?)));
        let summary = format!("{{{}}}", Vec::from_iter(fields).join(","));
        self.host
            .pod_event(&self.pod, type_, reason, format!("Pod resize {state}: {summary}"));
    }
}
