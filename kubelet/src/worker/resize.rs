//! Applies in-place resizes to the pod's cgroup and its running containers.
//!
//! The pod's limits rise before those of its containers, and fall after the last of them.

use super::Worker;
use crate::resources::activity::{self, ACTIVITY};
use crate::resources::cgroups::Cgroups;
use crate::resources::cri;
use crate::rules::allocation::{self, Pending};
use crate::rules::plan::actions::KillReason;
use crate::rules::runtime::resources;
use crate::rules::runtime::state::ContainerState;
use crate::rules::{plan, pod};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod};
use keelson_client::EventType;
use keelson_proto::cri::v1::UpdatePodSandboxResourcesRequest;
use serde_json::{Value, json};

const RETRY: SignedDuration = SignedDuration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum ResizeError {
    #[error("{}", cri::describe(.0))]
    Runtime(#[from] tonic::Status),
    #[error(transparent)]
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
        if self.seen.superseded.contains_key(id) {
            // The pod's resize has stopped it since the plan was made.
            return;
        }
        match self.apply(&[(id.to_owned(), &container)]).await {
            Ok(()) => {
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
    ///
    /// Containers whose `resizePolicy` asks for it are stopped first. Returns false if the round has to be repeated.
    pub(super) async fn resize_pod(&mut self) -> bool {
        let (pod, mut running) = (self.pod.clone(), Vec::new());
        for container in pod::workload_containers(&pod) {
            let latest = self.seen.runtime.latest(&container.name);
            let Some(id) = latest
                .filter(|it| it.state == ContainerState::Running)
                .map(|it| it.id.clone())
            else {
                continue;
            };
            let started_with = self
                .pod_level_at_start
                .get(&container.name)
                .or(self.seen.applied_to_pod.as_ref());
            if !allocation::needs_restart_for_pod(&pod, container, started_with) {
                running.push((id, container));
                continue;
            }
            let message = format!("Container {} resize requires restart", container.name);
            // A newer spec that arrives meanwhile needs a new plan.
            if !self
                .kill_one(&id, &container.name, &message, KillReason::Changed)
                .await
                || allocation::is_resize(&pod, &self.pod)
            {
                return false;
            }
        }
        match self.apply(&running).await {
            Ok(()) => {
                self.seen
                    .applied_to_pod
                    .clone_from(&pod::spec(&self.pod).resources);
            }
            Err(error) => self.seen.pod_resize_retry_at = Some(self.resize_failed(&error)),
        }
        true
    }

    async fn apply(&mut self, containers: &[(String, &Container)]) -> Result<(), ResizeError> {
        let (host, pod) = (self.host.clone(), self.pod.clone());
        let wanted = |container| {
            let mut wanted = resources::of_container(&pod, container, &host.settings.limits);
            host.cgroups.adapt(&pod, container, &mut wanted);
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
        host.cgroups.check_pod(&pod)?;
        self.widen_cgroup().await?;
        for (id, container) in containers {
            self.host
                .cri
                .update_container_resources(id, wanted(container))
                .await?;
        }
        Ok(())
    }

    /// Creates the pod's cgroup or raises its limits.
    pub(super) async fn widen_cgroup(&mut self) -> std::io::Result<()> {
        self.cgroup_is_outdated |= self.change_cgroup(Cgroups::widen_pod).await? || self.has_new_limits();
        Ok(())
    }

    /// Gives the pod's cgroup its final limits once no container has outdated ones. A failure is reported and retried.
    pub(super) async fn settle_cgroup(&mut self, now: Timestamp) {
        let is_due = self.cgroup_is_outdated
            && self.seen.runtime.ready_sandbox().is_some()
            && self.seen.pod_resize_retry_at.is_none_or(|at| at <= now)
            && !plan::is_resizing(&self.pod, &self.seen);
        if !is_due {
            return;
        }
        let result = self.change_cgroup(Cgroups::create_pod).await;
        self.cgroup_is_outdated = result.is_err();
        match result {
            Ok(()) => self.announce_limits().await,
            Err(error) => self.seen.pod_resize_retry_at = Some(self.resize_failed(&error.into())),
        }
    }

    async fn change_cgroup<T: Send + 'static>(
        &self,
        change: fn(&Cgroups, &Pod) -> std::io::Result<T>,
    ) -> std::io::Result<T> {
        let (host, pod) = (self.host.clone(), self.pod.clone());
        let operation = if self.sandbox_config.is_some() || self.running_noted {
            "update"
        } else {
            "create"
        };
        self.in_flight
            .spawn_blocking(move || host.metrics.cgroup(operation, || change(&host.cgroups, &pod)))
            .await?
    }

    /// Whether the pod's totals differ from those that its sandbox was last given.
    pub(super) fn has_new_limits(&self) -> bool {
        self.sandbox_limits != resources::of_pod(&self.pod)
    }

    /// Tells the runtime, and through it its plugins, that the pod's cgroup has new limits. Few runtimes implement this.
    async fn announce_limits(&mut self) {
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
        // containerd 2.1 says that it lacks the call only in its message.
        if let Err(status) = self.host.cri.update_pod_sandbox_resources(request).await
            && status.code() != tonic::Code::Unimplemented
            && !status.message().contains("not implemented")
        {
            let error = cri::describe(&status);
            tracing::warn!(pod = %pod::full_name(&self.pod), error, "failed to tell the runtime of a pod's new limits");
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
            self.cgroup_is_outdated = true;
            self.resize_began.get_or_insert_with(std::time::Instant::now);
        } else if !self.cgroup_is_outdated {
            self.known.resize_failed = None;
            self.end_resize();
        }
    }

    fn end_resize(&mut self) {
        if std::mem::take(&mut self.resize_announced) {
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
