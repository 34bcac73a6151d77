//! Starts one container: image, configuration, create, start, postStart hook.

use super::Worker;
use super::stop::Target;
use crate::resources::activity::{self, ACTIVITY};
use crate::resources::images;
use crate::resources::shares::{Owner, Work};
use crate::resources::throttle::{StartPermit, Throttle};
use crate::resources::volumes::Volumes;
use crate::rules::budget::{self, Budget};
use crate::rules::plan::actions::{Start, Waiting};
use crate::rules::pod;
use crate::rules::runtime::{container_config, sandbox_config};
use crate::settings::limits;
use crate::worker::handlers;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Secret};
use keelson_client::EventType;
use keelson_proto::cri::v1::ContainerConfig;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

/// How soon a container is tried again that could not be created, and one that could not be started.
const CREATE_RETRY_S: i64 = 10;
const START_RETRY_S: i64 = 1;
const PULL_SECRET_ERROR: &str = "FailedToRetrieveImagePullSecret";
const CONFIG_ERROR: &str = "CreateContainerConfigError";

/// Why a start failed: the waiting reason, its message, when to try again.
struct Failure {
    reason: &'static str,
    message: String,
    retry_at: Option<Timestamp>,
}

impl Failure {
    fn soon(reason: &'static str, message: impl Into<String>, seconds: i64) -> Self {
        let retry_at = Timestamp::now()
            .checked_add(SignedDuration::from_secs(seconds))
            .ok();
        Failure {
            reason,
            message: message.into(),
            retry_at,
        }
    }
}

impl Worker {
    /// Starts a container; failures become its waiting state and an event.
    pub(super) async fn start_container(&mut self, start: &Start) {
        let Some(member) = pod::find(&self.pod, &start.name) else {
            return;
        };
        let container = member.container.into_owned();
        self.seen.retry_at.remove(&start.name);
        let start = &Start {
            restart_count: self.restart_count(start),
            ..start.clone()
        };
        let outcome = self.try_start(start, &container).await;
        self.count_start(start, &container, outcome.as_ref().err());
        let count = self.container_count();
        match outcome {
            Ok(()) => {
                self.known.waiting.remove(&start.name);
            }
            Err(failure) => {
                let share = (limits::POD_WAITING_MESSAGES_BYTES_MAX / count).min(limits::MESSAGE_BYTES_MAX);
                let waiting = Waiting {
                    reason: failure.reason.into(),
                    message: budget::shorten(failure.message, share),
                };
                self.known.waiting.insert(start.name.clone(), waiting);
                // A failure without a time waits for a change of the spec.
                let never = Timestamp::MAX;
                self.seen
                    .retry_at
                    .insert(start.name.clone(), failure.retry_at.unwrap_or(never));
            }
        }
        if let Some(backoff) = start.backoff {
            self.seen.restarts.insert(start.name.clone(), backoff);
        }
        if self.reports_now() {
            self.probes.reconcile(&self.pod, &self.seen);
            self.report();
        }
    }

    fn container_count(&self) -> usize {
        pod::workload_containers(&self.pod).count() + pod::ephemeral_containers(&self.pod).len()
    }

    /// The next sync, or a slow step before it, makes up for a skipped report.
    fn reports_now(&self) -> bool {
        self.report_delay().is_zero()
    }

    /// A report takes time for every container, here and in the API server, so the pause between two grows with their number.
    pub(super) fn report_delay(&self) -> Duration {
        match self.container_count() {
            ..=limits::CONTAINERS_REPORTED_SINGLY_MAX => Duration::ZERO,
            count => limits::SLOW_STEP
                .mul_f64(count as f64 / limits::CONTAINERS_REPORTED_SINGLY_MAX as f64)
                .saturating_sub(self.reported_at.elapsed()),
        }
    }

    /// Without an earlier instance the logs continue the count, so that no two instances share a file.
    fn restart_count(&self, start: &Start) -> u32 {
        if self.seen.runtime.latest(&start.name).is_some() {
            return start.restart_count;
        }
        let logs = sandbox_config::log_directory(&self.host.settings.pod_logs_dir, &self.pod);
        let files = std::fs::read_dir(format!("{logs}/{}", start.name))
            .into_iter()
            .flatten()
            .flatten();
        let attempt = |file: std::fs::DirEntry| {
            file.file_name()
                .to_str()?
                .split_once(".log")?
                .0
                .parse::<i32>()
                .ok()
        };
        let next = files
            .filter_map(attempt)
            .map(|last| last.saturating_add(1).unsigned_abs());
        next.fold(start.restart_count, u32::max)
    }

    fn count_start(&self, start: &Start, container: &Container, failure: Option<&Failure>) {
        let kind = match start.kind {
            pod::Kind::Init => "init_container",
            pod::Kind::Regular => "container",
            pod::Kind::Ephemeral => "ephemeral_container",
        };
        activity::count(&ACTIVITY.started_containers, &[("container_type", kind)]);
        let mounts = container.volume_mounts.iter().flatten();
        let volumes = pod::volumes_by_name(&self.pod);
        let images = mounts
            .filter_map(|mount| volumes.get(mount.name.as_str())?.image.as_ref())
            .count() as u64;
        ACTIVITY.image_volumes.inc_by(images);
        let Some(failure) = failure else {
            ACTIVITY.image_volumes_mounted.inc_by(images);
            return;
        };
        ACTIVITY.image_volume_errors.inc_by(images);
        activity::count(
            &ACTIVITY.started_container_errors,
            &[("code", failure.reason), ("container_type", kind)],
        );
    }

    /// First starts go ahead, or no pod of a large Deployment would run before all of them have sandboxes.
    async fn wait_for_slot<'a>(&mut self, throttle: &'a Throttle, start: &Start) -> Option<StartPermit<'a>> {
        let work = if start.restart_count == 0 {
            Work::Begun
        } else {
            Work::New
        };
        let permit = self
            .reporting(throttle.start_for(Owner::of(&self.pod), work))
            .await;
        // The runtime can hang on a network volume, and must not keep a start slot from other pods then.
        (!Volumes::wait_for_others(&self.pod)).then_some(permit)
    }

    async fn try_start(&mut self, start: &Start, container: &Container) -> Result<(), Failure> {
        if let Err(error) = &self.amounts {
            return Err(self.creation_failed(start, CONFIG_ERROR, &error.to_string()));
        }
        let host = self.host.clone();
        let handler = self.sandbox_handler().await;
        self.ensure_user_namespace(&handler)
            .map_err(|error| self.creation_failed(start, CONFIG_ERROR, &error.to_string()))?;
        if pod::may_have_devices(container) {
            // Before the pull, so that the status shows their health meanwhile.
            let assigned = host.devices.assign(&self.pod, container).await;
            assigned.map_err(|error| self.creation_failed(start, CONFIG_ERROR, &error.to_string()))?;
            if self.reports_now() {
                self.report();
            }
        }
        let volume_images = self.pull_volume_images(start, container).await?;
        let image = self.ensure_image(start, container).await?;
        let configured = self.configure(start, container, &image).await;
        let mut config =
            configured.map_err(|error| self.creation_failed(start, CONFIG_ERROR, &error.to_string()))?;
        self.mount_volume_images(start, container, &volume_images, &mut config)?;
        if start.restart_count > 0 || !self.created_sandbox || self.has_new_limits() {
            // The container may have been resized while it was not running.
            self.widen_cgroup()
                .await
                .map_err(|error| self.creation_failed(start, CONFIG_ERROR, &error.to_string()))?;
            self.settle_cgroup(Timestamp::now()).await;
        }
        let pinned = self.pin(&start.name, &mut config).await;
        pinned.map_err(|error| self.creation_failed(start, CONFIG_ERROR, &error.to_string()))?;
        let permit = self.wait_for_slot(&host.turns, start).await;
        let began = Instant::now();
        let id = self.create(start, config).await?;
        let (cri, created) = (host.cri.clone(), id.clone());
        if let Err(status) = self
            .uninterrupted(async move { cri.start_container(&created).await })
            .await
        {
            return Err(self.start_failed(start, &id, status.message().to_owned()).await);
        }
        self.container_event(
            start.kind,
            &start.name,
            EventType::Normal,
            "Started",
            "Container started".into(),
        );
        let given = container.resources.clone().unwrap_or_default();
        self.seen.applied.insert(id.clone(), given);
        let pod_level = pod::spec(&self.pod).resources.clone().unwrap_or_default();
        self.pod_level_at_start.insert(start.name.clone(), pod_level);
        self.link_log(&start.name, start.restart_count, &id);
        let hook = container
            .lifecycle
            .as_ref()
            .and_then(|hooks| hooks.post_start.as_ref());
        if hook.is_none() {
            self.observe_container(&id).await;
        }
        host.metrics.step("container", began.elapsed());
        drop(permit);
        if let Some(cpus) = &host.cpus {
            // The shared pool may have changed since the container was configured.
            cpus.recheck();
        }
        match hook {
            Some(hook) => self.run_post_start(start, container, hook, &id).await,
            None => Ok(()),
        }
    }

    async fn start_failed(&mut self, start: &Start, id: &str, message: String) -> Failure {
        self.container_event(
            start.kind,
            &start.name,
            EventType::Warning,
            "Failed",
            format!("Error: {message}"),
        );
        self.observe_container(id).await;
        // CRI-O removes the instance, so no crash back-off follows.
        let is_kept = self
            .seen
            .runtime
            .latest(&start.name)
            .is_some_and(|latest| latest.id == id);
        let retry_s = if is_kept { START_RETRY_S } else { CREATE_RETRY_S };
        Failure::soon("RunContainerError", message, retry_s)
    }

    async fn ensure_image(
        &mut self,
        start: &Start,
        container: &Container,
    ) -> Result<images::Ensured, Failure> {
        let began = Instant::now();
        let (secrets, missing) = self.pull_secrets().await;
        let config = self.current_sandbox_config();
        let (host, pod) = (self.host.clone(), self.pod.clone());
        // The image of a volume belongs to no container.
        let subject = (!container.name.is_empty()).then_some((start.kind, start.name.as_str()));
        let on = pod::reference(&pod, subject);
        let record_event =
            |type_, reason: &str, message: String| host.event(on.clone(), type_, reason, message);
        let pull = host
            .images
            .ensure(&pod, container, &secrets, &config, &record_event);
        let result = self.reporting(pull).await;
        host.metrics.step("image", began.elapsed());
        self.pull_time = self.pull_time.map(|so_far| so_far + began.elapsed());
        result.map_err(|error| {
            let message = format!("Error: {}", error.reason);
            record_event(EventType::Warning, "Failed", message);
            if error.reason == "ErrImagePull" && !missing.is_empty() {
                let message = format!(
                    "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                    missing.join(", ")
                );
                host.pod_event(&pod, EventType::Warning, PULL_SECRET_ERROR, message);
            }
            // Upstream reports the back-off at once only if the sandbox's start causes another sync.
            let first_init = pod::init_containers(&pod).first();
            if error.reason == "ErrImagePull" && first_init.is_some_and(|first| first.name != start.name) {
                return Failure::soon(error.reason, error.message, CREATE_RETRY_S);
            }
            Failure {
                reason: error.reason,
                message: error.message,
                retry_at: error.retry_at,
            }
        })
    }

    /// The pull secrets that exist, and the names of the others. The pull goes on without those.
    async fn pull_secrets(&self) -> (Vec<Secret>, Vec<String>) {
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        let references = pod::spec(&self.pod).image_pull_secrets.iter().flatten();
        let (mut names, budget) = (
            HashSet::new(),
            Budget::new("the pod's image pull secrets", limits::PULL_SECRETS_BYTES_MAX),
        );
        for name in references.map(|reference| reference.name.as_str()) {
            if name.is_empty() || !names.insert(name) {
                continue;
            }
            let secrets = &self.host.objects.secrets;
            let Ok(secret) = secrets
                .get(pod::uid(&self.pod), pod::namespace(&self.pod), name)
                .await
            else {
                missing.push(name.to_owned());
                continue;
            };
            if let Err(error) = budget.charge(crate::resources::objects::secret_size(&secret)) {
                let message = format!("Ignoring image pull secret {name} and those after it: {error}");
                self.host
                    .pod_event(&self.pod, EventType::Warning, PULL_SECRET_ERROR, message);
                break;
            }
            if let Err(error) = images::credentials::check(&secret) {
                let message = format!("Cannot read image pull secret {name}: {error}");
                self.host
                    .pod_event(&self.pod, EventType::Warning, PULL_SECRET_ERROR, message);
            }
            found.push(Secret::clone(&secret));
        }
        (found, missing)
    }

    /// Pulls the images of the container's image volumes, and returns their ids by volume.
    ///
    /// Before the pod's first container it pulls those of the other volumes too. Their failure does not hold it back.
    async fn pull_volume_images(
        &mut self,
        start: &Start,
        container: &Container,
    ) -> Result<HashMap<String, String>, Failure> {
        let (pod, mut ids) = (self.pod.clone(), HashMap::new());
        let is_first = self.seen.runtime.containers.is_empty();
        let mounted: HashSet<_> = container
            .volume_mounts
            .iter()
            .flatten()
            .map(|mount| &mount.name)
            .collect();
        for volume in pod::spec(&pod).volumes.iter().flatten() {
            let is_mounted = mounted.contains(&volume.name);
            let source = volume.image.as_ref().filter(|_| is_mounted || is_first);
            if let Some(source) = source.filter(|_| self.host.cri.features().image_volumes) {
                let pulled = Container {
                    image: source.reference.clone(),
                    image_pull_policy: source.pull_policy.clone(),
                    ..Container::default()
                };
                let image = self.ensure_image(start, &pulled).await;
                if is_mounted {
                    ids.insert(volume.name.clone(), image?.id);
                }
            }
        }
        Ok(ids)
    }

    /// Puts the ids of the volumes' images into the container's mounts.
    fn mount_volume_images(
        &self,
        start: &Start,
        container: &Container,
        ids: &HashMap<String, String>,
        config: &mut ContainerConfig,
    ) -> Result<(), Failure> {
        for (wanted, mount) in container.volume_mounts.iter().flatten().zip(&mut config.mounts) {
            let Some(image) = mount.image.as_mut() else {
                continue;
            };
            let Some(id) = ids.get(&wanted.name) else {
                let message = "image volumes require containerd 2.1 or CRI-O 1.31 or later";
                return Err(self.creation_failed(start, CONFIG_ERROR, message));
            };
            if !mount.image_sub_path.is_empty() && !self.host.cri.features().image_volume_sub_paths {
                let message = "a subPath in an image volume requires containerd 2.2 or CRI-O 1.33 or later";
                return Err(self.creation_failed(start, CONFIG_ERROR, message));
            }
            image.image.clone_from(id);
        }
        Ok(())
    }

    /// Creates the container and returns its id.
    async fn create(&mut self, start: &Start, config: ContainerConfig) -> Result<String, Failure> {
        let sandbox = self
            .seen
            .runtime
            .sandbox()
            .map(|s| s.id.clone())
            .unwrap_or_default();
        let (cri, sandbox_config) = (self.host.cri.clone(), self.current_sandbox_config());
        let call = async move { cri.create_container(&sandbox, config, sandbox_config).await };
        let id = self.uninterrupted(call).await.map_err(|status| {
            // The sandbox may be gone, or the container may exist although the call timed out.
            self.mailbox.put_relist();
            self.creation_failed(start, "CreateContainerError", status.message())
        })?;
        self.container_event(
            start.kind,
            &start.name,
            EventType::Normal,
            "Created",
            "Container created".into(),
        );
        Ok(id)
    }

    fn creation_failed(&self, start: &Start, reason: &'static str, message: &str) -> Failure {
        self.container_event(
            start.kind,
            &start.name,
            EventType::Warning,
            "Failed",
            format!("Error: {message}"),
        );
        Failure::soon(reason, message, CREATE_RETRY_S)
    }

    /// `/var/log/containers/POD_NS_NAME-ID.log`, where log collectors look. Best effort, as upstream.
    fn link_log(&self, name: &str, restart_count: u32, id: &str) {
        let pod = &self.pod;
        let dir = std::path::Path::new("/var/log/containers");
        let settings = &self.host.settings;
        let log = format!(
            "{}/{}",
            sandbox_config::log_directory(&settings.pod_logs_dir, pod),
            container_config::log_path(name, restart_count)
        );
        let link = dir.join(format!(
            "{}_{}_{name}-{id}.log",
            pod::name(pod),
            pod::namespace(pod)
        ));
        if let Err(error) = std::fs::create_dir_all(dir).and_then(|()| std::os::unix::fs::symlink(log, link))
        {
            tracing::warn!(pod = %pod::full_name(pod), container = name, %error, "failed to link a container's log");
        }
    }

    /// The container is observed only after its hook, so that it is neither probed nor reported as running before.
    async fn run_post_start(
        &mut self,
        start: &Start,
        container: &Container,
        hook: &LifecycleHandler,
        id: &str,
    ) -> Result<(), Failure> {
        let ip = self.pod_ips().first().cloned().unwrap_or_default();
        let cri = self.host.cri.clone();
        let result = self
            .reporting(handlers::run_hook(&cri, id, container, hook, &ip))
            .await;
        self.observe_container(id).await;
        let why = match result {
            Ok(fallback) => {
                if let Some(message) = fallback {
                    self.host
                        .pod_event(&self.pod, EventType::Warning, handlers::FALLBACK_REASON, message);
                }
                return Ok(());
            }
            Err(why) => why,
        };
        tracing::warn!(pod = %pod::full_name(&self.pod), container = %start.name, %why, "postStart hook failed");
        self.container_event(
            start.kind,
            &start.name,
            EventType::Warning,
            "FailedPostStartHook",
            "PostStartHook failed".into(),
        );
        self.stop_containers(Target::Unstarted { id }, pod::grace_period_s(&self.pod))
            .await;
        Err(Failure::soon(
            "PostStartHookError",
            format!("PostStart handler: {why}"),
            START_RETRY_S,
        ))
    }
}
