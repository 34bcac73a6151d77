//! Stops containers: the preStop hook, then SIGTERM, then SIGKILL when the grace period ends.
//!
//! All hooks start at once. Sidecars get their signal after the other containers, in reverse starting order.

use super::{Mailbox, Worker};
use crate::resources::cri::{self, Cri};
use crate::rules::plan::actions::KillReason;
use crate::rules::pod;
use crate::rules::runtime::state::{ContainerSeen, ContainerState};
use crate::worker::handlers;
use k8s_openapi::api::core::v1::{Pod, SleepAction};
use keelson_client::EventType;
use keelson_client::Recorder;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// A container gets at least this long after SIGTERM, however long its hook took.
const GRACE_MIN_S: i64 = 2;

/// Which containers to stop.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    All,
    /// The init and regular containers. An ephemeral one would never be started again.
    Workload,
    /// An instance that the plan kills, with the message of its event.
    Killed {
        id: &'a str,
        message: &'a str,
        reason: KillReason,
    },
    /// An instance whose postStart hook has failed. It must not be reported as ready.
    Unstarted {
        id: &'a str,
    },
}

impl Target<'_> {
    fn includes(self, pod: &Pod, container: &ContainerSeen) -> bool {
        match self {
            Target::All => true,
            Target::Workload => pod::workload_containers(pod).any(|c| c.name == container.name),
            Target::Killed { id, .. } | Target::Unstarted { id } => id == container.id,
        }
    }
}

/// One grace period of one pod.
struct Stopper {
    cri: Cri,
    recorder: Recorder,
    mailbox: Arc<Mailbox>,
    pod: Arc<Pod>,
    ip: String,
    /// Replaces the usual message of the `Killing` events.
    message: Option<String>,
    grace_s: i64,
    started: Instant,
}

impl Worker {
    /// Starts a grace period.
    fn stopper(&self, message: Option<&str>, grace_s: i64) -> Stopper {
        // As upstream, a hook is not sent to the address of a sandbox that has died.
        let has_address = pod::host_network(&self.pod) || self.seen.runtime.ready_sandbox().is_some();
        Stopper {
            cri: self.host.cri.clone(),
            recorder: self.host.recorder.clone(),
            mailbox: self.mailbox.clone(),
            pod: self.pod.clone(),
            ip: self
                .pod_ips()
                .first()
                .filter(|_| has_address)
                .cloned()
                .unwrap_or_default(),
            message: message.map(str::to_owned),
            grace_s,
            started: Instant::now(),
        }
    }

    /// Without this, an instance that stays unknown would be stopped again and again, and never be replaced.
    fn note_stopped(&mut self, ids: &HashSet<String>) {
        let now = jiff::Timestamp::now();
        for container in &mut self.seen.runtime.containers {
            if container.state == ContainerState::Unknown && ids.contains(&container.id) {
                container.note_stop(now);
                self.stopped_unknown.insert(container.id.clone(), now);
            }
        }
    }

    /// Stops containers, and keeps their readiness and the status current meanwhile. Returns whether all have stopped.
    pub(super) async fn stop_containers(&mut self, target: Target<'_>, grace_s: i64) -> bool {
        let message = match target {
            Target::All | Target::Workload => None,
            Target::Killed { message, .. } => Some(message),
            Target::Unstarted { .. } => Some("FailedPostStartHook"),
        };
        let pod = self.pod.clone();
        let is_left = |c: &ContainerSeen| {
            matches!(c.state, ContainerState::Running | ContainerState::Unknown) && target.includes(&pod, c)
        };
        let running = Vec::from_iter(
            self.seen
                .runtime
                .containers
                .iter()
                .filter(|c| is_left(c))
                .cloned(),
        );
        if running.is_empty() {
            return true;
        }
        for container in &running {
            self.probes.keep_only_readiness(&container.id);
        }
        let ids: HashSet<String> = running.iter().map(|container| container.id.clone()).collect();
        let mut task = AbortOnDropHandle::new(tokio::spawn(self.stopper(message, grace_s).stop_all(running)));
        loop {
            let result = tokio::select! {
                biased;
                result = &mut task => Some(result.unwrap_or(false)),
                () = self.mailbox.arrived() => None,
            };
            self.take_mail().await;
            if result == Some(true) {
                self.note_stopped(&ids);
            }
            let has_stopped = !self.seen.runtime.containers.iter().any(is_left);
            if let Target::Killed { id, reason, .. } = target
                && (has_stopped || result == Some(true))
            {
                // Before any report: under `OnFailure` the API server would take a clean exit as final.
                self.seen.note_kill(&self.pod, id, reason);
            }
            match (result, target) {
                (Some(stopped), _) => return stopped,
                (None, Target::Unstarted { .. }) => {}
                (None, _) => self.report(),
            }
        }
    }
}

impl Stopper {
    async fn stop_all(self, running: Vec<ContainerSeen>) -> bool {
        let ranks: Vec<usize> = running.iter().map(|c| stop_rank(&self.pod, &c.name)).collect();
        let stopped = watch::Sender::new(0);
        let stops = running.iter().zip(&ranks).map(|(container, rank)| {
            self.stop_after(
                container,
                ranks.iter().filter(|other| *other < rank).count(),
                &stopped,
            )
        });
        let stops: Vec<_> = stops.collect();
        futures::future::join_all(stops).await.into_iter().all(|ok| ok)
    }

    /// Signals `container` once `earlier` others have stopped or the grace period is over.
    async fn stop_after(
        &self,
        container: &ContainerSeen,
        earlier: usize,
        stopped: &watch::Sender<usize>,
    ) -> bool {
        let (id, name) = (&container.id, &container.name);
        let mut hook = std::pin::pin!(self.pre_stop(id, name));
        let is_late = tokio::time::timeout(self.remaining(), &mut hook).await.is_err();
        let signal = async {
            let mut stopped = stopped.subscribe();
            let _ = tokio::time::timeout(self.remaining(), stopped.wait_for(|count| *count >= earlier)).await;
            self.signal(id, name).await
        };
        let mut signal = std::pin::pin!(signal);
        // A hook that overruns goes on until its container ends. Dropping the call would make the runtime kill it.
        let ok = tokio::select! {
            biased;
            () = &mut hook, if is_late => signal.await,
            ok = &mut signal => ok,
        };
        stopped.send_modify(|count| *count += 1);
        self.mailbox.put_dirty(id);
        ok
    }

    fn remaining(&self) -> Duration {
        Duration::from_secs(self.grace_s.unsigned_abs()).saturating_sub(self.started.elapsed())
    }

    async fn pre_stop(&self, id: &str, name: &str) {
        let message = self
            .message
            .clone()
            .unwrap_or_else(|| format!("Stopping container {name}"));
        let Some(member) = pod::find(&self.pod, name) else {
            return;
        };
        let reference = pod::reference(&self.pod, Some((member.kind, name)));
        self.recorder
            .event_on(reference.clone(), EventType::Normal, "Killing", message);
        let hook = member
            .container
            .lifecycle
            .as_ref()
            .and_then(|l| l.pre_stop.as_ref());
        let Some(hook) = hook.filter(|_| self.grace_s > 0) else {
            return;
        };
        let is_too_long = |sleep: &SleepAction| sleep.seconds > self.grace_s;
        if hook.sleep.as_ref().is_some_and(is_too_long) {
            crate::resources::activity::ACTIVITY.interrupted_sleeps.inc();
        }
        let outcome = handlers::run_hook(&self.cri, id, &member.container, hook, &self.ip).await;
        if let Ok(Some(message)) = &outcome {
            let pod = pod::reference(&self.pod, None);
            self.recorder
                .event_on(pod, EventType::Warning, handlers::FALLBACK_REASON, message);
        }
        if let Err(error) = outcome {
            tracing::warn!(pod = %pod::full_name(&self.pod), container = name, %error, "preStop hook failed");
            self.recorder.event_on(
                reference,
                EventType::Warning,
                "FailedPreStopHook",
                "PreStopHook failed",
            );
        }
    }

    async fn signal(&self, id: &str, name: &str) -> bool {
        let left_s = self.grace_s - self.started.elapsed().as_secs().cast_signed();
        let result = self.cri.stop_container(id, left_s.max(GRACE_MIN_S)).await;
        if let Err(status) = &result {
            let error = cri::describe(status);
            tracing::warn!(pod = %pod::full_name(&self.pod), container = name, error, "failed to stop container");
        }
        result.is_ok()
    }
}

/// Containers with a lower rank stop first.
fn stop_rank(pod: &Pod, name: &str) -> usize {
    let mut sidecars = pod::init_containers(pod)
        .iter()
        .rev()
        .filter(|c| pod::is_sidecar(c));
    sidecars.position(|c| c.name == name).map_or(0, |place| place + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sidecars_stop_last_in_reverse_order() {
        let sidecars =
            ["proxy", "logs"].map(|name| serde_json::json!({"name": name, "restartPolicy": "Always"}));
        let pod = serde_json::json!({"spec": {"initContainers": sidecars, "containers": [{"name": "main"}]}});
        let pod = serde_json::from_value(pod).unwrap();
        assert_eq!(
            ["main", "logs", "proxy"].map(|name| stop_rank(&pod, name)),
            [0, 1, 2]
        );
    }

    #[test]
    fn restart_of_all_containers_spares_ephemeral_ones() {
        let spec = serde_json::json!({
            "initContainers": [{"name": "init"}], "containers": [{"name": "main"}],
            "ephemeralContainers": [{"name": "debug"}],
        });
        let pod = serde_json::from_value(serde_json::json!({"spec": spec})).unwrap();
        let instances = ["init", "main", "debug"].map(|name| ContainerSeen {
            name: name.into(),
            ..crate::rules::runtime::state::container("s", &Default::default())
        });
        let stopped = |target: Target<'_>| instances.each_ref().map(|c| target.includes(&pod, c));
        assert_eq!(stopped(Target::Workload), [true, true, false]);
        assert_eq!(stopped(Target::All), [true; 3]);
    }
}
