//! Takes a pod down: stops containers gracefully, then sandboxes, then volumes and cgroups, then the API object.

use super::Host;
use super::stop::Target;
use super::{Next, Worker};
use crate::resources::release::release;
use crate::resources::{activity, cri};
use crate::rules::plan::{PodEvent, next_phase};
use crate::rules::pod;
use keelson_client::EventType;
use std::time::{Duration, Instant};

/// After this many attempts a busy cgroup is left to garbage collection, so that it cannot block the deletion.
const CGROUP_REMOVAL_ATTEMPTS: u32 = 10;
/// Even a forced deletion starts the preStop hooks.
const GRACE_MIN_S: i64 = 1;
const RETRY: Duration = Duration::from_millis(500);
const VOLUME_RETRY: Duration = Duration::from_secs(2);

impl Worker {
    /// One round of a pod that has to go; a grace period that ends earlier starts the round again.
    pub(super) async fn terminate(&mut self) -> Next {
        self.report();
        if self.is_stale {
            // A container that the worker does not know of would get no grace period.
            return Next::Wait(None);
        }
        let mut grace = self.mailbox.grace();
        let grace_s = grace
            .borrow_and_update()
            .unwrap_or_else(|| pod::grace_period_s(&self.pod))
            .max(GRACE_MIN_S);
        let began = Instant::now();
        let shortened = async {
            while grace.changed().await.is_ok() {
                if grace
                    .borrow()
                    .is_some_and(|new_s| ends_earlier(new_s, grace_s, began.elapsed()))
                {
                    break;
                }
            }
        };
        let stopped = tokio::select! {
            done = self.kill_all(grace_s) => done,
            () = shortened => return Next::Again,
        };
        if !stopped {
            tokio::time::sleep(RETRY).await;
            return Next::Again;
        }
        self.probes.remove_all();
        if self.is_stale
            || self.seen.runtime.any_running()
            || self.seen.runtime.sandboxes.iter().any(|s| s.ready)
        {
            self.adopted = false;
            tokio::time::sleep(RETRY).await;
            return Next::Again;
        }
        self.mailbox.set_stopped();
        // A final phase tells the controller that the pod's devices are free.
        if self.host.claims.has_any(pod::uid(&self.pod)) && !self.unprepare_claims().await {
            tokio::time::sleep(VOLUME_RETRY).await;
            return Next::Again;
        }
        self.known.stopped = true;
        self.known.waiting.clear();
        self.report();
        self.phase = next_phase(self.phase, PodEvent::ContainersStopped);
        Next::Again
    }

    /// Returns whether the drivers have unprepared all claims. The status shows the ended containers meanwhile.
    async fn unprepare_claims(&mut self) -> bool {
        self.report();
        let unprepare = self.host.claims.unprepare(pod::uid(&self.pod));
        let outcome = activity::claim_operation("UnprepareResources", unprepare).await;
        if let Err(error) = &outcome {
            let message = format!("Failed to unprepare dynamic resources: {error}");
            self.host
                .pod_event(&self.pod, EventType::Warning, "FailedKillPod", message);
        }
        outcome.is_ok()
    }

    /// Releases the pod's cgroup and volumes.
    pub(super) async fn release(&mut self) -> Next {
        self.stop_refresh().await;
        // This comes early, because a volume's driver may not answer.
        self.reclaim().await;
        let (host, uid) = (self.host.clone(), pod::uid(&self.pod));
        let parent = host.cgroups.pod_parent(&self.pod);
        let removed = tokio::task::spawn_blocking(move || {
            host.cgroups.kill_leftovers(&parent);
            host.metrics
                .cgroup("destroy", || host.cgroups.remove_pod(&parent))
        })
        .await;
        if !removed.unwrap_or(false) && self.cgroup_removal_attempts < CGROUP_REMOVAL_ATTEMPTS {
            self.cgroup_removal_attempts += 1;
            tokio::time::sleep(RETRY).await;
            return Next::Again;
        }
        let Host {
            cpus,
            claims,
            volumes,
            ..
        } = &*self.host;
        if let Err(error) = release(uid, cpus.as_deref(), claims, volumes).await {
            tracing::warn!(pod = %pod::full_name(&self.pod), %error, "failed to release the pod's resources; retrying");
            tokio::time::sleep(VOLUME_RETRY).await;
            return Next::Again;
        }
        self.host.images.forget(uid);
        self.prune(jiff::Timestamp::now()).await;
        self.phase = next_phase(self.phase, PodEvent::ResourcesReleased);
        Next::Again
    }

    /// Removes the API object of a deleted pod, once; then waits until it is gone.
    pub(super) async fn released(&mut self) -> Next {
        self.reclaim().await;
        if !self.must_reclaim {
            self.evicted.clear();
        }
        if self.mailbox.is_gone() {
            self.host.sender.forget(pod::uid(&self.pod));
            return Next::Stop;
        }
        if pod::deletion_time(&self.pod).is_some() && !pod::is_mirror(&self.pod) {
            self.host.sender.delete(&self.pod);
        }
        Next::Wait(self.must_reclaim.then(|| jiff::Timestamp::now() + VOLUME_RETRY))
    }

    /// Stops the containers, then the sandboxes. Returns whether everything has stopped.
    pub(super) async fn kill_all(&mut self, grace_s: i64) -> bool {
        let host = self.host.clone();
        let _permit = host.turns.stop();
        let mut ok = self.stop_containers(Target::All, grace_s).await;
        for sandbox in self.seen.runtime.sandboxes.clone() {
            if let Err(status) = host.cri.stop_pod_sandbox(&sandbox.id).await {
                let message = format!(
                    "error killing pod: failed to \"KillPodSandbox\": {}",
                    cri::describe(&status)
                );
                host.pod_event(&self.pod, EventType::Warning, "FailedKillPod", message);
                ok = false;
            } else {
                self.observe_sandbox(&sandbox.id).await;
            }
        }
        ok
    }
}

/// Whether a grace period of `new_s` from now cuts short one of `current_s` that has run for `elapsed`.
fn ends_earlier(new_s: i64, current_s: i64, elapsed: Duration) -> bool {
    new_s <= GRACE_MIN_S.max(current_s - elapsed.as_secs().cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shorter_grace_period_never_postpones_the_kill() {
        let after = Duration::from_secs;
        assert!(ends_earlier(300, 600, after(10)));
        assert!(!ends_earlier(300, 600, after(590)));
        assert!(ends_earlier(1, 600, after(700)));
    }
}
