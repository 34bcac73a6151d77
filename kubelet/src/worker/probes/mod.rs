//! Runs the liveness, readiness and startup probes of a pod, one task per probe and container instance.

mod pace;
pub mod remembered;
mod run;
pub mod verdict;

use crate::resources::cri::Cri;
use crate::resources::metrics::{Metrics, ProbeCounters};
use crate::rules::plan::Seen;
use crate::rules::pod::{self, Kind};
use crate::rules::runtime::state::ContainerState;
use crate::worker::{Mailbox, Verdict};
use k8s_openapi::api::core::v1::{Container, Pod, Probe};
use keelson_client::EventType;
use keelson_client::Recorder;
use run::Outcome;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;
use verdict::Counter;

const ATTEMPTS_MAX: usize = 3;

/// Which probe of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    Startup,
    Readiness,
    Liveness,
}

impl Type {
    fn title(self) -> &'static str {
        match self {
            Type::Startup => "Startup",
            Type::Readiness => "Readiness",
            Type::Liveness => "Liveness",
        }
    }

    fn of(self, container: &Container) -> Option<&Probe> {
        match self {
            Type::Startup => container.startup_probe.as_ref(),
            Type::Readiness => container.readiness_probe.as_ref(),
            Type::Liveness => container.liveness_probe.as_ref(),
        }
    }
}

/// What probes use of the node.
pub(crate) struct Inputs {
    pub cri: Cri,
    pub metrics: Metrics,
    pub recorder: Recorder,
    pub host_ip: String,
}

/// The running probes of one pod.
pub struct Probes {
    inputs: Arc<Inputs>,
    mailbox: Arc<Mailbox>,
    running: HashMap<(String, Type), AbortHandle>,
    /// By container name. The series outlast the instance that a failed probe kills.
    results: HashMap<(String, Type), Arc<ProbeCounters>>,
}

impl Probes {
    pub(crate) fn with(inputs: Inputs, mailbox: Arc<Mailbox>) -> Self {
        Probes {
            inputs: Arc::new(inputs),
            mailbox,
            running: HashMap::new(),
            results: HashMap::new(),
        }
    }

    /// Starts what is missing, ends what has no container any more.
    pub fn reconcile(&mut self, pod: &Arc<Pod>, seen: &Seen) {
        let alive = |id: &str| {
            seen.runtime
                .containers
                .iter()
                .any(|c| c.id == id && c.state == ContainerState::Running)
        };
        self.running.retain(|(id, _), task| {
            if !alive(id) {
                task.abort();
            }
            alive(id)
        });
        for member in pod::members(pod).filter(|m| m.kind != Kind::Ephemeral) {
            let Some(latest) = seen.runtime.latest(&member.container.name) else {
                continue;
            };
            if latest.state != ContainerState::Running {
                continue;
            }
            let started = member.container.startup_probe.is_none()
                || seen
                    .probes
                    .get(&latest.id)
                    .is_some_and(|v| v.started == Some(true));
            for type_ in [Type::Startup, Type::Readiness, Type::Liveness] {
                // The others wait for the startup probe, which ends when it has succeeded.
                let due = if type_ == Type::Startup { !started } else { started };
                let key = (latest.id.clone(), type_);
                if due && type_.of(&member.container).is_some() && !self.running.contains_key(&key) {
                    let ip = latest_ip(pod, seen, &self.inputs);
                    let target = Target {
                        pod: pod.clone(),
                        kind: member.kind,
                        container: member.container.clone().into_owned(),
                        container_id: latest.id.clone(),
                        results: self.results_of(pod, &member.container.name, type_),
                        ip,
                        type_,
                        is_urgent: type_ != Type::Liveness
                            && seen
                                .probes
                                .get(&latest.id)
                                .is_none_or(|known| known.ready != Some(true)),
                        age: latest
                            .started_at
                            .map(|at| jiff::Timestamp::now().duration_since(at)),
                    };
                    let task = tokio::spawn(watch(self.inputs.clone(), self.mailbox.clone(), target));
                    self.running.insert(key, task.abort_handle());
                }
            }
        }
    }

    fn results_of(&mut self, pod: &Pod, container: &str, type_: Type) -> Arc<ProbeCounters> {
        let create = || {
            Arc::new(self.inputs.metrics.probe(vec![
                ("container", container.into()),
                ("namespace", pod::namespace(pod).into()),
                ("pod", pod::name(pod).into()),
                ("pod_uid", pod::uid(pod).into()),
                ("probe_type", type_.title().into()),
            ]))
        };
        self.results
            .entry((container.to_owned(), type_))
            .or_insert_with(create)
            .clone()
    }

    /// Ends all probes and removes their metrics.
    pub(super) fn remove_all(&mut self) {
        self.stop_all();
        self.results.clear();
    }

    /// Ends the probes of one container.
    pub fn stop(&mut self, container_id: &str) {
        self.stop_if(|(id, _)| id == container_id);
    }

    /// Ends the startup and liveness probes of a container that is being stopped.
    pub(super) fn keep_only_readiness(&mut self, container_id: &str) {
        self.stop_if(|(id, type_)| id == container_id && *type_ != Type::Readiness);
    }

    /// While a pod terminates only readiness is still of interest.
    pub fn stop_all_but_readiness(&mut self) {
        self.stop_if(|(_, type_)| *type_ != Type::Readiness);
    }

    pub fn stop_all(&mut self) {
        self.stop_if(|_| true);
    }

    fn stop_if(&mut self, which: impl Fn(&(String, Type)) -> bool) {
        self.running.retain(|key, task| {
            let stop = which(key);
            if stop {
                task.abort();
            }
            !stop
        });
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.stop_all();
    }
}

/// What is probed.
struct Target {
    pod: Arc<Pod>,
    kind: Kind,
    container: Container,
    container_id: String,
    results: Arc<ProbeCounters>,
    ip: String,
    type_: Type,
    /// The container waits for this probe to be started or ready.
    is_urgent: bool,
    /// How long the container has been running when the task started.
    age: Option<jiff::SignedDuration>,
}

fn latest_ip(pod: &Pod, seen: &Seen, inputs: &Inputs) -> String {
    if pod::host_network(pod) {
        return inputs.host_ip.clone();
    }
    seen.runtime
        .sandbox()
        .and_then(|s| s.ips.first().cloned())
        .unwrap_or_default()
}

/// Probes at the probe's period until aborted.
///
/// The probes of older containers begin at random times. After a restart of the kubelet they would all run together, and
/// could time out for that reason.
async fn watch(inputs: Arc<Inputs>, mailbox: Arc<Mailbox>, target: Target) {
    let Some(probe) = target.type_.of(&target.container).cloned() else {
        return;
    };
    let seconds = |value: Option<i32>, default: u64| {
        value
            .filter(|v| *v > 0)
            .map_or(default, |v| u64::from(v.unsigned_abs()))
    };
    let period = Duration::from_secs(seconds(probe.period_seconds, 10));
    let initial = Duration::from_secs(seconds(probe.initial_delay_seconds, 0));
    let age = target
        .age
        .and_then(|a| Duration::try_from(a).ok())
        .unwrap_or_default();
    tokio::time::sleep(initial.saturating_sub(age)).await;
    if !target.is_urgent && age > initial + period {
        tokio::time::sleep(super::resync::spread(period)).await;
    }
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut counter, mut pace) = (
        Counter::new(&probe),
        pace::Pace::new(target.type_, !target.is_urgent),
    );
    loop {
        ticks.tick().await;
        let started = std::time::Instant::now();
        let outcome = attempt(&inputs, &target, &probe).await;
        record_event(&inputs, &target, &outcome);
        let success = matches!(outcome, Outcome::Success | Outcome::Warning(_));
        let is_unknown = matches!(outcome, Outcome::Unknown(_));
        target.results.count((!is_unknown).then_some(success));
        if success {
            target.results.time(started.elapsed());
        }
        let verdict = counter.count(success, !pace.counts(success) || is_unknown);
        if let Some(pause) = pace.pause_after(verdict).filter(|pause| *pause < period) {
            ticks.reset_after(pause);
        }
        if let Some(verdict) = verdict {
            let verdict = Verdict {
                container_id: target.container_id.clone(),
                probe: target.type_,
                success: verdict,
            };
            let ends = target.type_ != Type::Readiness && !verdict.success
                || target.type_ == Type::Startup && verdict.success;
            mailbox.put_verdict(verdict);
            if ends {
                // A container that is to be killed is not probed again; a new instance gets a new task.
                return;
            }
        }
    }
}

/// As upstream, a probe that could not be made is tried again at once.
async fn attempt(inputs: &Inputs, target: &Target, probe: &Probe) -> Outcome {
    let container_count = pod::workload_containers(&target.pod).count();
    let once = || {
        run::once(
            &inputs.cri,
            &target.container,
            &target.container_id,
            &target.ip,
            probe,
            container_count,
        )
    };
    for _ in 1..ATTEMPTS_MAX {
        match once().await {
            Outcome::Unknown(_) => {}
            outcome => return outcome,
        }
    }
    once().await
}

fn record_event(inputs: &Inputs, target: &Target, outcome: &Outcome) {
    let title = target.type_.title();
    let message = match outcome {
        Outcome::Success => return,
        Outcome::Warning(why) => format!("{title} probe warning: {why}"),
        Outcome::Failure(why) => format!("{title} probe failed: {why}"),
        Outcome::Unknown(why) => format!("{title} probe errored and resulted in unknown state: {why}"),
    };
    let on = pod::reference(&target.pod, Some((target.kind, &target.container.name)));
    let reason = if matches!(outcome, Outcome::Warning(_)) {
        "ProbeWarning"
    } else {
        "Unhealthy"
    };
    let message = crate::rules::budget::shorten(message, crate::settings::limits::MESSAGE_BYTES_MAX);
    inputs.recorder.event_on(on, EventType::Warning, reason, message);
}
