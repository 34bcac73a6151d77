//! Stops containers: the preStop hook, then SIGTERM, then SIGKILL when the grace period ends.
//!
//! All hooks start at once. Sidecars get their signal after the other containers, in reverse starting order.

use super::{Mailbox, Worker};
use crate::resources::cri::{self, Cri};
use crate::rules::pod;
use crate::rules::runtime::state::{ContainerSeen, ContainerState};
use crate::worker::handlers;
use k8s_openapi::api::core::v1::Pod;
use keelson_client::EventType;
use keelson_client::Recorder;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// A container gets at least this long after SIGTERM, however long its hook took.
const GRACE_MIN_S: i64 = 2;

/// One grace period of one pod.
pub(super) struct Stopper {
    cri: Cri,
    recorder: Recorder,
    mailbox: Arc<Mailbox>,
    pod: Arc<Pod>,
    ip: String,
    grace_s: i64,
    started: Instant,
}

impl Worker {
    /// Starts a grace period.
    pub(super) fn stopper(&self, grace_s: i64) -> Stopper {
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
            grace_s,
            started: Instant::now(),
        }
    }

    /// Stops all running containers and keeps the status current meanwhile. Returns whether all have stopped.
    pub(super) async fn stop_containers(&mut self, grace_s: i64) -> bool {
        let mut running = self.seen.runtime.containers.clone();
        running.retain(|c| matches!(c.state, ContainerState::Running | ContainerState::Unknown));
        let mut task = AbortOnDropHandle::new(tokio::spawn(self.stopper(grace_s).stop_all(running)));
        loop {
            let result = tokio::select! {
                biased;
                result = &mut task => Some(result.unwrap_or(false)),
                () = self.mailbox.arrived() => None,
            };
            self.take_mail().await;
            match result {
                Some(stopped) => return stopped,
                None => self.report(),
            }
        }
    }
}

impl Stopper {
    /// Stops one container. Returns whether it has stopped.
    pub(super) async fn stop(&self, id: &str, name: &str, message: &str) -> bool {
        self.pre_stop(id, name, message).await;
        self.signal(id, name).await
    }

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
        self.pre_stop(id, name, &format!("Stopping container {name}"))
            .await;
        let _ = tokio::time::timeout(
            self.remaining(),
            stopped.subscribe().wait_for(|count| *count >= earlier),
        )
        .await;
        let ok = self.signal(id, name).await;
        stopped.send_modify(|count| *count += 1);
        self.mailbox.put_dirty(id);
        ok
    }

    fn remaining(&self) -> Duration {
        Duration::from_secs(self.grace_s.unsigned_abs()).saturating_sub(self.started.elapsed())
    }

    async fn pre_stop(&self, id: &str, name: &str, message: &str) {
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
        let run = handlers::run_hook(&self.cri, id, &member.container, hook, &self.ip);
        let outcome = tokio::time::timeout(self.remaining(), run).await;
        if outcome.is_err() && hook.sleep.is_some() {
            crate::resources::activity::ACTIVITY.interrupted_sleeps.inc();
        }
        if let Ok(Ok(Some(message))) = &outcome {
            let pod = pod::reference(&self.pod, None);
            self.recorder
                .event_on(pod, EventType::Warning, handlers::FALLBACK_REASON, message);
        }
        if let Ok(Err(error)) = outcome {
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
}
