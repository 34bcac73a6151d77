//! Executes the planner's actions against the runtime.

use super::stop::Target;
use super::{Next, Worker};
use crate::resources::activity::{self, ACTIVITY};
use crate::resources::shares::{Exceeded, Owner, Work};
use crate::resources::volumes::MountError;
use crate::resources::volumes::setup::Context;
use crate::resources::{cri, user_namespaces};
use crate::rules::node::pod_range;
use crate::rules::plan::actions::{KillReason, PodAction};
use crate::rules::pod;
use crate::rules::runtime::state::PodSeen;
use crate::rules::runtime::{dns, labels, resources, sandbox_config};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::node::v1::RuntimeClass;
use keelson_client::EventType;
use keelson_proto::cri::v1::PodSandboxConfig;
use kube::Api;
use std::io;
use std::time::Instant;

const VOLUME_RETRY_FIRST_MS: i64 = 500;
const VOLUME_RETRY_MAX_MS: i64 = 122_000;
const SANDBOX_RETRY_MAX_S: i64 = 60;
const NETWORK_RETRY: SignedDuration = SignedDuration::from_secs(1);
const KILL_RETRY: SignedDuration = SignedDuration::from_secs(5);

/// Why the pod's runtime handler is unknown.
#[derive(Debug, thiserror::Error)]
enum RuntimeClassError {
    #[error("runtimeclass.node.k8s.io \"{0}\" not found")]
    NotFound(String),
    #[error("failed to lookup RuntimeClass {}: {}", .0, keelson_base::error::chain(.1))]
    Lookup(String, kube::Error),
}

/// The handler of an earlier sandbox, if the RuntimeClass cannot be read.
///
/// An empty one may only be unreported. The default handler could isolate the pod less, so it is never assumed.
fn earlier_handler(error: RuntimeClassError, runtime: &PodSeen) -> Result<String, RuntimeClassError> {
    let mut handlers = runtime.sandboxes.iter().map(|sandbox| &sandbox.runtime_handler);
    match (&error, handlers.find(|handler| !handler.is_empty())) {
        (RuntimeClassError::Lookup(..), Some(handler)) => Ok(handler.clone()),
        _ => Err(error),
    }
}

impl Worker {
    /// Executes the actions in order. A failure ends the round, except that of a kill, which no other action needs.
    pub(super) async fn execute(&mut self, actions: Vec<PodAction>) -> Next {
        if let Some(at) = self.volumes.blocks_until(Timestamp::now()) {
            return Next::Wait(Some(at));
        }
        let needs_sandbox = actions
            .iter()
            .any(|action| matches!(action, PodAction::CreateSandbox { .. }));
        if needs_sandbox && !self.has_network().await {
            return Next::Wait(Some(Timestamp::now() + NETWORK_RETRY));
        }
        self.seen.note_sandbox_change(&self.pod, &actions);
        let mut is_complete = true;
        for action in actions {
            let is_kill = matches!(action, PodAction::KillContainer { .. });
            let is_done = self.execute_one(action).await;
            is_complete &= is_done;
            if self.is_stale || !(is_done || (is_kill && self.volumes.ready)) {
                break;
            }
        }
        if is_complete {
            return Next::Again;
        }
        self.report();
        let now = Timestamp::now();
        let retries = [self.volumes.retry_at, self.seen.sandbox_retry_at]
            .into_iter()
            .flatten();
        Next::Wait(retries.filter(|at| *at > now).min().or(Some(now + KILL_RETRY)))
    }

    async fn execute_one(&mut self, action: PodAction) -> bool {
        match action {
            PodAction::KillPod { changed } => return self.kill_sandbox(changed).await,
            PodAction::CreateSandbox { attempt } => {
                if let Err(error) = self.widen_cgroup().await {
                    return self
                        .sandbox_failed(&format!("failed to ensure that the pod's cgroup exists: {error}"));
                }
                // Volumes can take minutes, so they must not occupy a start slot.
                if !self.volumes.ready {
                    let started = Instant::now();
                    if !self.ensure_volumes().await {
                        return false;
                    }
                    self.host.metrics.step("volumes", started.elapsed());
                }
                if self.must_wait_for_earlier_pod() {
                    return false;
                }
                let prepared = self.host.claims.prepare(&self.pod);
                if let Err(error) = activity::claim_operation("PrepareResources", prepared).await {
                    return self.hold_back(
                        "FailedPrepareDynamicResources",
                        format!("Failed to prepare dynamic resources: {error}"),
                    );
                }
                let host = self.host.clone();
                let _permit = host.turns.start_for(Owner::of(&self.pod), Work::New).await;
                let created = self.create_sandbox(attempt).await;
                self.count_sandbox(created);
                return created;
            }
            PodAction::KillContainer {
                id,
                name,
                message,
                reason,
            } => return self.kill_one(&id, &name, &message, reason).await,
            PodAction::RestartAll => {
                if !self.stop_containers(Target::Workload, 0).await {
                    return false;
                }
                self.seen.supersede_all(&self.pod);
            }
            PodAction::ResizePod => return self.resize_pod().await,
            PodAction::ResizeContainer { id, name } => self.resize_container(&id, &name).await,
            PodAction::StartContainer(start) => {
                if !self.volumes.ready && !self.ensure_volumes().await {
                    return false;
                }
                self.start_container(&start).await;
            }
        }
        true
    }

    /// CRI-O blocks a sandbox until CNI is ready, which would keep the start slots from the pod that installs CNI.
    async fn has_network(&mut self) -> bool {
        if pod::host_network(&self.pod) {
            return true;
        }
        let problem = match self.host.cri.network_problem().await {
            None => self.pod_range_problem().await,
            problem => problem,
        };
        // Repeats would use up the pod's event budget.
        if let Some(problem) = problem.as_ref().filter(|_| !self.network_wait_noted) {
            let message = format!("network is not ready: {problem}");
            self.report_setup_failure("NetworkNotReady", message);
        }
        self.network_wait_noted = problem.is_some();
        problem.is_none()
    }

    /// A pod would keep an address from an earlier range, which another node may have by now.
    async fn pod_range_problem(&self) -> Option<String> {
        let node = self.host.node.get("", &self.host.settings.node_name)?;
        let loaded = self.loaded_networks(None).await.ok()?;
        let range = pod_range::stale_network_range(&loaded, &node)?;
        Some(format!(
            "keelson-network has not yet replaced the node's earlier pod range {range}"
        ))
    }

    async fn kill_sandbox(&mut self, changed: bool) -> bool {
        if changed && self.seen.runtime.sandbox().is_some() {
            let message = "Pod sandbox changed, it will be killed and re-created.";
            self.host
                .pod_event(&self.pod, EventType::Normal, "SandboxChanged", message);
        }
        let killed = self.kill_all(pod::grace_period_s(&self.pod)).await;
        if !killed {
            // After a reboot the CNI plugins may not be installed yet.
            self.seen.sandbox_retry_at = Some(Timestamp::now() + KILL_RETRY);
        }
        killed
    }

    fn count_sandbox(&self, created: bool) {
        ACTIVITY.started_pods.inc();
        ACTIVITY.started_pod_errors.inc_by((!created).into());
        if pod::spec(&self.pod).host_users == Some(false) {
            ACTIVITY.started_user_namespaces.inc();
            ACTIVITY.started_user_namespace_errors.inc_by((!created).into());
        }
    }

    async fn create_sandbox(&mut self, attempt: u32) -> bool {
        let started = Instant::now();

        let handler = self.runtime_handler().await;
        let handler = match handler.or_else(|error| earlier_handler(error, &self.seen.runtime)) {
            Ok(handler) => handler,
            Err(why) => return self.sandbox_failed(&why.to_string()),
        };
        if let Err(error) = self.ensure_user_namespace(&handler) {
            return self.sandbox_failed(&error.to_string());
        }
        if let Err(error) = self.take_room_in_lists() {
            return self.sandbox_failed(&error.to_string());
        }
        let config = self.render_sandbox(attempt);
        if let Err(error) = sandbox_config::check_hostname(&config) {
            return self.sandbox_failed(&error.to_string());
        }
        if let Err(error) = std::fs::create_dir_all(&config.log_directory) {
            return self.sandbox_failed(&format!(
                "cannot create log directory {}: {error}",
                config.log_directory
            ));
        }
        let (cri, request) = (self.host.cri.clone(), config.clone());
        let sandbox = self
            .uninterrupted(async move { cri.run_pod_sandbox(request, &handler).await })
            .await;
        self.host.metrics.step("sandbox", started.elapsed());
        self.sandbox_config = Some(config);
        self.sandbox_limits = resources::of_pod(&self.pod);
        self.created_sandbox = true;
        match sandbox {
            Ok(id) => {
                self.sandbox_failures = 0;
                self.seen.sandbox_retry_at = None;
                self.observe_sandbox(&id).await;
                true
            }
            Err(status) => self.sandbox_failed(&cri::describe(&status)),
        }
    }

    /// The pod's labels and annotations may have changed since its last sandbox.
    pub(super) fn take_room_in_lists(&mut self) -> Result<(), Exceeded> {
        self.listed = None;
        self.listed = Some(self.host.turns.room_in_lists(&self.pod)?);
        Ok(())
    }

    /// The handler of the pod's RuntimeClass; empty for the default.
    async fn runtime_handler(&self) -> Result<String, RuntimeClassError> {
        let Some(name) = pod::runtime_class(&self.pod) else {
            return Ok(String::new());
        };
        let classes: Api<RuntimeClass> = Api::all(self.host.client.clone());
        match classes.get_opt(name).await {
            Ok(Some(class)) => Ok(class.handler),
            Ok(None) => Err(RuntimeClassError::NotFound(name.into())),
            Err(error) => Err(RuntimeClassError::Lookup(name.into(), error)),
        }
    }

    /// The handler of the pod's sandbox. CRI-O does not report it, so it is then read from the RuntimeClass.
    pub(super) async fn sandbox_handler(&mut self) -> String {
        let reported = self
            .seen
            .runtime
            .sandbox()
            .map(|sandbox| &sandbox.runtime_handler);
        if let Some(handler) = reported.filter(|handler| !handler.is_empty()) {
            return handler.clone();
        }
        // Containers must restart even if the API server is down or the RuntimeClass was deleted.
        let handler = self.runtime_handler().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the pod's runtime handler; assuming the default handler's features");
            String::new()
        });
        if let Some(sandbox) = self.seen.runtime.sandboxes.first_mut() {
            sandbox.runtime_handler.clone_from(&handler);
        }
        handler
    }

    /// Allocates the id range of a pod with `hostUsers: false`. Such a pod never runs without one.
    pub(super) fn ensure_user_namespace(&mut self, handler: &str) -> io::Result<()> {
        if pod::spec(&self.pod).host_users != Some(false) || self.user_namespace.is_some() {
            return Ok(());
        }
        if !self.host.cri.features().handler(handler).user_namespaces {
            return Err(io::Error::other(format!(
                "RuntimeClass handler {handler:?} does not support user namespaces"
            )));
        }
        let pool = user_namespaces::pool(&std::fs::read_to_string("/etc/subuid").unwrap_or_default());
        self.user_namespace = Some(user_namespaces::allocate(
            &self.host.settings.root_dir,
            pod::uid(&self.pod),
            pool,
        )?);
        // One that was rendered before has no mappings.
        self.sandbox_config = None;
        Ok(())
    }

    fn sandbox_failed(&mut self, why: &str) -> bool {
        self.hold_back(
            "FailedCreatePodSandBox",
            format!("Failed to create pod sandbox: {why}"),
        )
    }

    /// Reports why the sandbox cannot be created and schedules a retry. Always returns false.
    fn hold_back(&mut self, reason: &str, message: String) -> bool {
        self.report_setup_failure(reason, message);
        self.sandbox_failures += 1;
        let delay = (1i64 << self.sandbox_failures.min(6)).min(SANDBOX_RETRY_MAX_S);
        self.seen.sandbox_retry_at = Timestamp::now()
            .checked_add(SignedDuration::from_secs(delay))
            .ok();
        // A failed attempt may have left a sandbox: the next attempt number depends on it.
        self.mailbox.put_relist();
        false
    }

    /// Also logs it, because events expire and are lost while the API server is down.
    pub(super) fn report_setup_failure(&self, reason: &str, message: String) {
        tracing::warn!(pod = %pod::full_name(&self.pod), reason, error = message, "failed to set up the pod; retrying");
        self.host
            .pod_event(&self.pod, EventType::Warning, reason, message);
    }

    fn render_sandbox(&self, attempt: u32) -> PodSandboxConfig {
        let settings = &self.host.settings;
        let mut cluster = settings.dns.clone();
        match crate::system::resolver::read(self.host.config.resolv_conf.as_deref()) {
            Ok(current) => cluster.host = current,
            Err(error) => tracing::warn!(%error, "cannot read resolv.conf; using its content from startup"),
        }
        let (dns, warning) = dns::of_pod(&self.pod, &cluster);
        if let Some(warning) = warning {
            self.host
                .pod_event(&self.pod, EventType::Warning, "DNSConfigForming", warning);
        }
        let inputs = sandbox_config::SandboxSettings {
            pod_logs_dir: settings.pod_logs_dir.clone(),
            cgroup_parent: self.host.cgroups.pod_parent(&self.pod),
            dns,
            cluster_domain: settings.dns.domain.clone(),
            node_hostname: settings.hostname.clone(),
        };
        let mut config = sandbox_config::render(&self.pod, attempt, &inputs);
        let linux = config.linux.get_or_insert_default();
        for sizes in linux.resources.iter_mut().chain(&mut linux.overhead) {
            self.host.cgroups.apply_period(sizes);
        }
        let context = linux.security_context.get_or_insert_default();
        // In upstream's order: after `fsGroup`, and before the pod's other groups.
        let at = usize::from(
            pod::spec(&self.pod)
                .security_context
                .as_ref()
                .is_some_and(|it| it.fs_group.is_some()),
        );
        context
            .supplemental_groups
            .splice(at..at, self.host.volumes.extra_groups(&self.pod));
        if let Some(mapping) = self.user_namespace {
            mapping.apply_to_sandbox(&mut config);
        }
        config
    }

    /// The sandbox's configuration, made again after a restart of the kubelet.
    pub(super) fn current_sandbox_config(&mut self) -> PodSandboxConfig {
        if self.sandbox_config.is_none() {
            let attempt = self.seen.runtime.sandbox().map_or(0, |s| s.attempt);
            self.sandbox_config = Some(self.render_sandbox(attempt));
        }
        let mut config = self.sandbox_config.clone().unwrap_or_default();
        config.labels = labels::sandbox_labels(&self.pod);
        config.annotations = labels::sandbox_annotations(&self.pod);
        // Runtimes refuse a privileged container unless this flag is set, and an ephemeral one may have been added.
        if let Some(context) = config
            .linux
            .as_mut()
            .and_then(|linux| linux.security_context.as_mut())
        {
            context.privileged = crate::rules::runtime::security::of_sandbox(&self.pod).privileged;
        }
        config
    }

    pub(super) fn volume_context(&self) -> Context {
        let settings = &self.host.settings;
        Context {
            host_ips: settings.host_ips.clone(),
            pod_ips: self.pod_ips(),
            allocatable: settings.allocatable.clone(),
        }
    }

    pub(super) fn pod_ips(&self) -> Vec<String> {
        if pod::host_network(&self.pod) {
            return self.host.settings.host_ips.clone();
        }
        self.seen
            .runtime
            .sandbox()
            .map(|s| s.ips.clone())
            .unwrap_or_default()
    }

    pub(super) async fn ensure_volumes(&mut self) -> bool {
        self.stop_refresh().await;
        let (host, pod, context) = (self.host.clone(), self.pod.clone(), self.volume_context());
        let result = self.reporting(host.volumes.ensure(&pod, &context)).await;
        self.note_volumes(result)
    }

    pub(super) fn note_volumes(&mut self, result: Result<Option<Timestamp>, Vec<MountError>>) -> bool {
        match result {
            Ok(refresh_at) => {
                self.volumes = super::VolumeState {
                    ready: true,
                    refresh_at,
                    ..super::VolumeState::default()
                };
                true
            }
            Err(errors) => {
                for (index, error) in errors.iter().enumerate() {
                    if error.step == MountError::ATTACHMENT_LIMIT && self.seen.runtime.sandboxes.is_empty() {
                        self.fail(
                            "VolumeAttachmentLimitExceeded",
                            &format!("Pod was rejected: {}", error.why),
                        );
                        return false;
                    }
                    if index < crate::settings::limits::MOUNT_EVENTS_MAX {
                        self.report_setup_failure("FailedMount", error.to_string());
                    }
                }
                self.volumes.failed(Timestamp::now());
                false
            }
        }
    }

    /// Stops one container of a pod that goes on, unless its successor could not start for lack of a volume.
    pub(super) async fn kill_one(&mut self, id: &str, name: &str, message: &str, reason: KillReason) -> bool {
        if !self.volumes.ready && !self.ensure_volumes().await {
            return false;
        }
        let member = pod::find(&self.pod, name).map(|m| (m.kind, m.container.into_owned()));
        let own = member.as_ref().and_then(|(_, c)| match reason {
            KillReason::Liveness => c.liveness_probe.as_ref()?.termination_grace_period_seconds,
            KillReason::Startup => c.startup_probe.as_ref()?.termination_grace_period_seconds,
            _ => None,
        });
        let grace = own.unwrap_or_else(|| pod::grace_period_s(&self.pod));
        self.stop_containers(Target::Killed { id, message, reason }, grace)
            .await
    }
}

impl super::VolumeState {
    /// Until when containers cannot start. A failed refresh of mounted volumes blocks nothing.
    fn blocks_until(&self, now: Timestamp) -> Option<Timestamp> {
        self.retry_at.filter(|at| !self.ready && *at > now)
    }

    fn failed(&mut self, now: Timestamp) {
        let delay = (VOLUME_RETRY_FIRST_MS << self.failures.min(8)).min(VOLUME_RETRY_MAX_MS);
        self.failures += 1;
        self.retry_at = Some(now + SignedDuration::from_millis(delay));
        self.refresh_at = self.refresh_at.and(self.retry_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_volume_refresh_backs_off_without_blocking_restarts() {
        let now = Timestamp::UNIX_EPOCH;
        for ready in [true, false] {
            let mut volumes = crate::worker::VolumeState {
                ready,
                refresh_at: Some(now),
                ..Default::default()
            };
            volumes.failed(now);
            assert!(volumes.refresh_at > Some(now));
            assert_eq!(volumes.blocks_until(now).is_none(), ready);
        }
    }

    #[test]
    fn unreadable_runtime_class_falls_back_to_the_earlier_handler() {
        let unreadable = || RuntimeClassError::Lookup("class".into(), kube::Error::Service("down".into()));
        for (error, earlier, expected) in [
            (unreadable(), "runsc", Some("runsc")),
            (unreadable(), "", None),
            (RuntimeClassError::NotFound("class".into()), "runsc", None),
        ] {
            let mut sandbox = crate::rules::runtime::state::sandbox(&Default::default());
            sandbox.runtime_handler = earlier.into();
            let mut runtime = PodSeen::default();
            runtime.put_sandbox(sandbox);
            assert_eq!(earlier_handler(error, &runtime).ok().as_deref(), expected);
        }
    }
}
