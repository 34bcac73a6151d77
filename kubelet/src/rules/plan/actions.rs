//! `pod_actions`: what has to happen so that the runtime runs what the spec asks for.
//!
//! The order of the result is the order of execution. An action that waits for a back-off is not in the plan; it is in
//! `waiting` with the reason kubectl shows, and `retry_after` says when to plan again.

use super::backoff::{self, Backoff};
use super::{init, restart};
use crate::rules::allocation;
use crate::rules::pod::{self, Kind};
use crate::rules::runtime::container_hash;
use crate::rules::runtime::state::{ContainerSeen, ContainerState, PodSeen};
use crate::settings::values::{Bounds, DEFAULT_BACKOFF};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, ResourceRequirements};
use std::collections::{BTreeMap, HashSet};

/// The latest probe results of a container instance; `None` before the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verdicts {
    pub started: Option<bool>,
    pub ready: Option<bool>,
    pub live: Option<bool>,
}

/// Everything the planner may know about the world.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    pub runtime: PodSeen,
    /// By container id.
    pub probes: BTreeMap<String, Verdicts>,
    /// By container name.
    pub restarts: BTreeMap<String, Backoff>,
    /// Containers that failed to be created or started and the earliest time to try again, by name.
    pub retry_at: BTreeMap<String, Timestamp>,
    /// When a sandbox may be tried again after a failure.
    pub sandbox_retry_at: Option<Timestamp>,
    pub restart_bounds: Option<Bounds>,
    /// Resources a container runs with, by its id; those of others are as defined.
    pub applied: BTreeMap<String, ResourceRequirements>,
    /// The pod-level resources in effect.
    pub applied_to_pod: Option<ResourceRequirements>,
    /// When a failed resize may be retried.
    pub pod_resize_retry_at: Option<Timestamp>,
    /// Instances that were stopped in order to be replaced, by id. The restart policy does not apply to them.
    pub superseded: BTreeMap<String, Superseded>,
}

impl Seen {
    /// The newest instance of a container, unless it is waiting to be replaced.
    pub fn current(&self, name: &str) -> Option<&ContainerSeen> {
        self.runtime
            .latest(name)
            .filter(|c| !self.superseded.contains_key(&c.id))
    }

    /// Records that `PodAction::RestartAll` has stopped the pod's containers.
    pub fn supersede_all(&mut self, pod: &Pod) {
        let stopped = pod::workload_containers(pod).filter_map(|c| self.runtime.latest(&c.name));
        self.superseded = stopped.map(|c| (c.id.clone(), Superseded::RestartAll)).collect();
    }

    /// Marks the running containers that `actions` stop with their sandbox and start in the next one.
    ///
    /// A clean exit must not be reported for them: under `OnFailure` the API server would take it as final.
    pub(crate) fn note_sandbox_change(&mut self, pod: &Pod, actions: &[PodAction]) {
        if !actions.contains(&PodAction::KillPod { changed: true }) {
            return;
        }
        for container in pod::containers(pod) {
            let is_started = |action: &PodAction| {
                matches!(action,
                PodAction::StartContainer(start) if start.name == container.name)
            };
            if let Some(latest) = self.runtime.latest(&container.name)
                && latest.state == ContainerState::Running
                && restart::policy(pod, container) != "Always"
                && actions.iter().any(is_started)
            {
                self.superseded.insert(latest.id.clone(), Superseded::Changed);
            }
        }
    }

    /// Records that `PodAction::KillContainer` has stopped an instance.
    ///
    /// A container that failed a probe has not done its work, so `OnFailure` restarts it even after a clean exit.
    pub(crate) fn note_kill(&mut self, pod: &Pod, id: &str, reason: KillReason) {
        let would_finish = |stopped: &ContainerSeen| {
            pod::find(pod, &stopped.name).is_some_and(|member| {
                restart::policy(pod, &member.container) == "OnFailure"
                    && !restart::should_restart(pod, &member.container, member.kind, Some(stopped))
            })
        };
        let is_unfinished = matches!(reason, KillReason::Liveness | KillReason::Startup)
            && self
                .runtime
                .containers
                .iter()
                .any(|c| c.id == id && would_finish(c));
        if is_unfinished || reason == KillReason::Changed {
            self.superseded.insert(id.to_owned(), Superseded::Changed);
        }
        if !matches!(reason, KillReason::Liveness | KillReason::Startup) {
            self.probes.remove(id);
        }
    }

    /// Whether the kubelet stopped an instance for a change, or for a failed probe, whose verdict `note_kill` has kept.
    fn was_killed(&self, id: &str) -> bool {
        let failed = |verdicts: &Verdicts| verdicts.started == Some(false) || verdicts.live == Some(false);
        self.superseded.get(id) == Some(&Superseded::Changed) || self.probes.get(id).is_some_and(failed)
    }

    /// Makes every retry due. After the clock was set back their times would lie too far ahead.
    pub(crate) fn forget_retry_times(&mut self) {
        self.retry_at.clear();
        (self.sandbox_retry_at, self.pod_resize_retry_at) = (None, None);
    }

    /// Drops the back-offs of containers whose image or resources were changed, so that the correction applies at once.
    pub fn note_update(&mut self, old: &Pod, new: &Pod) {
        let pairs = pod::workload_containers(old).zip(pod::workload_containers(new));
        let differ = |(old, new): &(&Container, &Container)| {
            old.image != new.image || allocation::resources_differ(&old.resources, &new.resources)
        };
        for (_, changed) in pairs.filter(differ) {
            self.retry_at.remove(&changed.name);
            self.restarts.remove(&changed.name);
        }
    }
}

/// Why a container instance is being replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Superseded {
    /// Its image changed, a resize requires a restart, it failed a probe, or its sandbox is replaced.
    Changed,
    RestartAll,
}

impl Superseded {
    /// The waiting reason in the container's status.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Changed => "ContainerCreating",
            Self::RestartAll => "RestartingAllContainers",
        }
    }
}

/// A container to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    pub kind: Kind,
    pub name: String,
    pub restart_count: u32,
    /// The back-off to remember when this starts after a failure.
    pub backoff: Option<Backoff>,
}

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodAction {
    /// Stop every container and sandbox; `changed` when a new sandbox follows.
    KillPod {
        changed: bool,
    },
    CreateSandbox {
        attempt: u32,
    },
    KillContainer {
        id: String,
        name: String,
        message: String,
        reason: KillReason,
    },
    StartContainer(Start),
    /// Kills the init and regular containers, not the sandbox; the pod then starts over with its init containers.
    RestartAll,
    /// Applies changed pod-level resources.
    ResizePod,
    /// Gives a running container the resources of its definition.
    ResizeContainer {
        id: String,
        name: String,
    },
}

/// Why one container is stopped; liveness and startup probes may have their own grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillReason {
    Changed,
    Liveness,
    Startup,
    Unknown,
}

/// Why a container is not started now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    pub reason: String,
    pub message: String,
}

/// The answer of the planner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodPlan {
    pub actions: Vec<PodAction>,
    /// By container name.
    pub waiting: BTreeMap<String, Waiting>,
    pub retry_after: Option<SignedDuration>,
    /// Every container has ended for good: the pod may be taken down.
    pub finished: bool,
}

/// Plans one pod that is to run.
pub fn pod_actions(pod: &Pod, seen: &Seen, now: Timestamp) -> PodPlan {
    let mut out = Builder {
        pod,
        seen,
        now,
        plan: PodPlan::default(),
    };
    if has_lost_failed_init(pod, seen) {
        out.plan.finished = true;
        return out.plan;
    }
    if is_restarting_all(pod, seen) {
        out.plan.actions.push(PodAction::RestartAll);
        return out.plan;
    }
    if let Some(attempt) = sandbox_needed(pod, seen) {
        plan_new_sandbox(pod, seen, attempt, &mut out);
        return out.plan;
    }
    if is_pod_level_outdated(pod, seen) && !out.waits_until(seen.pod_resize_retry_at) {
        out.plan.actions.push(PodAction::ResizePod);
    }
    plan_ephemeral(pod, seen, &mut out);
    if init::plan(pod, seen, &mut out) && !out.plan.finished {
        plan_regular(pod, seen, &mut out);
    }
    out.plan
}

/// The names of the init containers that must have succeeded, because the runtime knows a later container.
pub(crate) fn passed_inits<'a>(pod: &'a Pod, seen: &Seen) -> HashSet<&'a str> {
    let inits = pod::init_containers(pod);
    if inits.is_empty() {
        return HashSet::new();
    }
    let known: HashSet<_> = seen.runtime.containers.iter().map(|c| &c.name).collect();
    let is_known = |c: &Container| known.contains(&c.name);
    let reached = match pod::containers(pod).iter().any(is_known) {
        true => inits.len(),
        false => inits.iter().rposition(is_known).unwrap_or(0),
    };
    let passed = inits[..reached].iter().filter(|c| !pod::is_sidecar(c));
    passed.map(|c| c.name.as_str()).collect()
}

/// Whether an init container that the runtime no longer knows has failed the pod.
fn has_lost_failed_init(pod: &Pod, seen: &Seen) -> bool {
    let reported = pod::api_container_statuses(pod, Kind::Init).iter();
    let has_run = |status: &&ContainerStatus| {
        status
            .state
            .iter()
            .any(|state| state.running.is_some() || state.terminated.is_some())
    };
    let begun: HashSet<_> = reported.filter(has_run).map(|status| &status.name).collect();
    let passed = passed_inits(pod, seen);
    pod::init_containers(pod).iter().any(|c| {
        begun.contains(&c.name)
            && !passed.contains(c.name.as_str())
            && seen.runtime.latest(&c.name).is_none()
            && restart::has_failed_unseen(pod, c)
    })
}

/// Whether a container's exit has triggered a restart of all containers that is not carried out yet.
pub fn is_restarting_all(pod: &Pod, seen: &Seen) -> bool {
    pod::workload_containers(pod).any(|c| seen.current(&c.name).is_some_and(|s| restart::restarts_all(c, s)))
}

fn is_pod_level_outdated(pod: &Pod, seen: &Seen) -> bool {
    allocation::resources_differ(&seen.applied_to_pod, &pod::spec(pod).resources)
}

/// Whether the pod or a running container has other resources than it was allocated.
pub fn is_resizing(pod: &Pod, seen: &Seen) -> bool {
    is_pod_level_outdated(pod, seen)
        || pod::members(pod).any(|member| {
            let latest = seen.runtime.latest(&member.container.name);
            let running = latest.filter(|container| container.state == ContainerState::Running);
            let applied = running.and_then(|container| seen.applied.get(&container.id));
            applied.is_some_and(|applied| allocation::is_outdated(&member.container, applied))
        })
}

/// The attempt number of the sandbox to create, if one is needed.
fn sandbox_needed(pod: &Pod, seen: &Seen) -> Option<u32> {
    let Some(newest) = seen.runtime.sandbox() else {
        return Some(0);
    };
    let ready = seen.runtime.sandboxes.iter().filter(|s| s.ready).count();
    let no_address = newest.ips.is_empty() && !pod::host_network(pod);
    (!newest.ready || ready > 1 || no_address).then_some(newest.attempt + 1)
}

fn plan_new_sandbox(pod: &Pod, seen: &Seen, attempt: u32, out: &mut Builder<'_>) {
    let restarts = |c: &Container| match seen.current(&c.name) {
        // The sandbox died under it. As upstream, only the pod's policy can keep it from running again.
        Some(s) if s.state == ContainerState::Running => true,
        _ => is_due(pod, seen, c),
    };
    let wanted = pod::containers(pod).iter().any(restarts);
    let stale = !seen.runtime.sandboxes.is_empty();
    let may_restart = restart::pod_may_restart(pod) || is_starting_over(pod, seen);
    if !wanted || (attempt > 0 && !may_restart && !seen.runtime.containers.is_empty()) {
        out.plan.finished = true;
        return;
    }
    if stale {
        out.plan.actions.push(PodAction::KillPod { changed: true });
    }
    if let Some(wait) = seen
        .sandbox_retry_at
        .map(|at| at.duration_since(out.now))
        .filter(|d| *d > SignedDuration::ZERO)
    {
        out.plan.actions.clear();
        out.retry_in(wait);
        return;
    }
    out.plan.actions.push(PodAction::CreateSandbox { attempt });
    match pod::init_containers(pod).first() {
        Some(first) => out.start_fresh(Kind::Init, first),
        None => {
            for container in pod::containers(pod) {
                if restarts(container) {
                    out.start_fresh(Kind::Regular, container);
                }
            }
        }
    }
}

/// Whether a restart of all containers has stopped them, and none was created since.
fn is_starting_over(pod: &Pod, seen: &Seen) -> bool {
    let mut instances = pod::workload_containers(pod)
        .filter_map(|c| seen.runtime.latest(&c.name))
        .peekable();
    instances.peek().is_some()
        && instances.all(|s| seen.superseded.get(&s.id) == Some(&Superseded::RestartAll))
}

/// Whether a regular container must be started.
fn is_due(pod: &Pod, seen: &Seen, container: &Container) -> bool {
    let is_forgotten = seen.runtime.latest(&container.name).is_none();
    !(is_forgotten && restart::has_finished_unseen(pod, container, Kind::Regular))
        && restart::should_restart(pod, container, Kind::Regular, seen.current(&container.name))
}

fn plan_ephemeral(pod: &Pod, seen: &Seen, out: &mut Builder<'_>) {
    for member in pod::members(pod).filter(|m| m.kind == Kind::Ephemeral) {
        let status = seen.runtime.latest(&member.container.name);
        if status.is_none() && restart::should_restart(pod, &member.container, Kind::Ephemeral, None) {
            out.start(Kind::Ephemeral, &member.container, None);
        }
    }
}

fn plan_regular(pod: &Pod, seen: &Seen, out: &mut Builder<'_>) {
    let mut alive = 0;
    for container in pod::containers(pod) {
        match seen.current(&container.name) {
            Some(s) if s.state == ContainerState::Running => {
                out.maintain(container, s);
                alive += 1;
            }
            Some(s) if s.state == ContainerState::Unknown => {
                out.kill_unknown(container, s);
                alive += 1;
            }
            other => {
                if is_due(pod, seen, container) {
                    out.start(Kind::Regular, container, other);
                    alive += 1;
                }
            }
        }
    }
    if alive == 0 {
        out.finish();
    }
}

/// Collects the plan.
pub(super) struct Builder<'a> {
    pod: &'a Pod,
    seen: &'a Seen,
    now: Timestamp,
    plan: PodPlan,
}

impl Builder<'_> {
    pub(super) fn finish(&mut self) {
        self.plan.finished = true;
    }

    /// Starts a container unless a back-off or a failed attempt holds it back.
    pub(super) fn start(&mut self, kind: Kind, container: &Container, last: Option<&ContainerSeen>) {
        if self.waits_until(self.seen.retry_at.get(&container.name).copied()) {
            return;
        }
        let bounds = self.seen.restart_bounds.unwrap_or(DEFAULT_BACKOFF);
        let entry = self.seen.restarts.get(&container.name);
        let last = match self.seen.runtime.latest(&container.name) {
            // A killed instance is replaced at once, unless the back-off since its predecessor's end was still running.
            Some(killed) if self.seen.was_killed(&killed.id) => {
                let before = self.seen.runtime.previous(&container.name);
                let ends = before
                    .and_then(|before| before.finished_at)
                    .zip(killed.finished_at);
                let left =
                    ends.and_then(|(before, killed)| backoff::remaining(entry, before, killed, bounds));
                if left.is_some() { Some(killed) } else { before }
            }
            Some(trigger) if restart::restarts_all(container, trigger) => Some(trigger),
            _ => last,
        };
        let failed_at = last
            .filter(|s| s.state == ContainerState::Exited)
            .and_then(|s| s.finished_at);
        let mut next = None;
        if let Some(failed_at) = failed_at {
            if let Some(left) = backoff::remaining(entry, failed_at, self.now, bounds) {
                let delay = pod::go_duration_s(entry.map_or(0, |e| e.delay_s));
                self.plan.waiting.insert(
                    container.name.clone(),
                    Waiting {
                        reason: "CrashLoopBackOff".into(),
                        message: format!(
                            "back-off {delay} restarting failed container={} pod={}",
                            container.name,
                            pod::full_name(self.pod)
                        ),
                    },
                );
                self.retry_in(left);
                return;
            }
            next = Some(backoff::next(entry, failed_at, self.now, bounds));
        }
        self.push_start(kind, container, next);
    }

    /// Starts a container in a new sandbox. One that had exited by itself keeps its back-off.
    fn start_fresh(&mut self, kind: Kind, container: &Container) {
        let latest = self.seen.runtime.latest(&container.name);
        let trigger = latest.filter(|last| restart::restarts_all(container, last));
        match self.seen.current(&container.name).or(trigger) {
            Some(last) if kind == Kind::Regular && last.state == ContainerState::Exited => {
                self.start(kind, container, Some(last));
            }
            _ => self.push_start(kind, container, None),
        }
    }

    fn push_start(&mut self, kind: Kind, container: &Container, backoff: Option<Backoff>) {
        let known = pod::api_container_status(self.pod, kind, &container.name);
        let restart_count = match (self.seen.runtime.latest(&container.name), known) {
            (Some(last), _) => last.attempt + 1,
            // The dead instances were removed behind our back: the API server still knows the count.
            (None, Some(status)) if status.container_id.is_some() => status.restart_count.max(0) as u32 + 1,
            _ => 0,
        };
        self.plan.actions.push(PodAction::StartContainer(Start {
            kind,
            name: container.name.clone(),
            restart_count,
            backoff,
        }));
    }

    /// Plans a running container. Returns false if it is killed.
    pub(super) fn maintain(&mut self, container: &Container, seen: &ContainerSeen) -> bool {
        if seen
            .hash
            .is_some_and(|hash| hash != container_hash::of(container))
        {
            let message = self.kill_message(container, "definition changed", true);
            self.kill(container, seen, message, KillReason::Changed);
            return false;
        }
        if self.kill_if_unhealthy(container, seen) {
            return false;
        }
        self.resize(container, seen);
        true
    }

    /// Whether `at` is in the future; if so, the pod is planned again then.
    fn waits_until(&mut self, at: Option<Timestamp>) -> bool {
        let wait = at
            .map(|at| at.duration_since(self.now))
            .filter(SignedDuration::is_positive);
        wait.inspect(|wait| self.retry_in(*wait)).is_some()
    }

    /// Kills a running container whose liveness or startup probe failed; it is started again when its end is seen.
    pub(super) fn kill_if_unhealthy(&mut self, container: &Container, seen: &ContainerSeen) -> bool {
        let verdicts = self.seen.probes.get(&seen.id).copied().unwrap_or_default();
        let (probe, reason) = if verdicts.started == Some(false) {
            ("startup", KillReason::Startup)
        } else if verdicts.live == Some(false) {
            ("liveness", KillReason::Liveness)
        } else {
            return false;
        };
        let restarts = restart::policy(self.pod, container) != "Never";
        let message = self.kill_message(container, &format!("failed {probe} probe"), restarts);
        self.kill(container, seen, message, reason);
        true
    }

    /// Brings a running container's resources up to date, by a new start where its policy asks for one.
    pub(super) fn resize(&mut self, container: &Container, seen: &ContainerSeen) {
        let Some(applied) = self.seen.applied.get(&seen.id) else {
            return;
        };
        if !allocation::is_outdated(container, applied) {
            return;
        }
        if allocation::needs_restart(container, applied) {
            let message = format!("Container {} resize requires restart", container.name);
            return self.kill(container, seen, message, KillReason::Changed);
        }
        if self.waits_until(self.seen.retry_at.get(&container.name).copied()) {
            return;
        }
        self.plan.actions.push(PodAction::ResizeContainer {
            id: seen.id.clone(),
            name: container.name.clone(),
        });
    }

    pub(super) fn kill_unknown(&mut self, container: &Container, seen: &ContainerSeen) {
        let message = "Container is in \"unknown\" state, try killing it before restart".to_owned();
        self.kill(container, seen, message, KillReason::Unknown);
    }

    fn kill_message(&self, container: &Container, cause: &str, restarts: bool) -> String {
        let name = &container.name;
        match pod::init_containers(self.pod)
            .iter()
            .any(|init| init.name == *name)
        {
            true => format!("Init container {name} {cause}"),
            false if restarts => format!("Container {name} {cause}, will be restarted"),
            false => format!("Container {name} {cause}"),
        }
    }

    fn kill(&mut self, container: &Container, seen: &ContainerSeen, message: String, reason: KillReason) {
        self.plan.actions.push(PodAction::KillContainer {
            id: seen.id.clone(),
            name: container.name.clone(),
            message,
            reason,
        });
    }

    fn retry_in(&mut self, wait: SignedDuration) {
        self.plan.retry_after = Some(self.plan.retry_after.map_or(wait, |old| old.min(wait)));
    }
}

#[cfg(test)]
#[path = "actions_tests.rs"]
pub(super) mod tests;
