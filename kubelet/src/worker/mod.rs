//! One task per pod: takes the newest spec and runtime state, plans, executes and reports.
//!
//! The mailbox holds only the latest of each input. Termination interrupts whatever the task is waiting for, except
//! runtime calls that create something: those always run to completion.

mod configure;
mod execute;
pub(crate) mod handlers;
mod handover;
mod host;
mod http_exchange;
mod mailbox;
mod observe;
mod probe_tls;
pub(crate) mod probes;
mod pruning;
mod reclaim;
mod refresh;
pub(crate) mod removal;
mod report;
mod resize;
mod resync;
mod start;
mod static_status;
pub(crate) mod status_sender;
mod stop;
mod terminate;
mod termination_message;

pub(crate) use handover::ListLeaving;
pub use host::Host;
pub use mailbox::{Eviction, Mailbox, Verdict};

use crate::resources::activity::ACTIVITY;
use crate::resources::shares::Share;
use crate::rules::amounts;
use crate::rules::plan::{Phase, PodEvent, Seen, next_phase};
use crate::rules::pod;
use crate::rules::pod_copies;
use crate::rules::runtime::resources;
use crate::rules::status::Known;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodStatus, ResourceRequirements};
use keelson_proto::cri::v1::PodSandboxConfig;
use probes::Probes;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio_util::task::TaskTracker;

/// What the loop does after a step.
enum Next {
    /// Run the next step at once.
    Again,
    /// Wait for mail, at most until then.
    Wait(Option<Timestamp>),
    /// Nothing of the pod is left.
    Stop,
}

/// The state of one pod on this node.
pub struct Worker {
    host: Arc<Host>,
    mailbox: Arc<Mailbox>,
    pod: Arc<Pod>,
    /// No container starts while the pod has an amount that cannot be read.
    amounts: Result<(), amounts::Unreadable>,
    phase: Phase,
    seen: Seen,
    known: Known,
    probes: Probes,
    /// The last status generated: the basis of the next one's transition times.
    reported: Option<PodStatus>,
    reported_at: Instant,
    sandbox_config: Option<PodSandboxConfig>,
    /// The pod's limits as the runtime knows them.
    sandbox_limits: resources::PodLimits,
    /// Whether this process set up the pod's cgroup. An earlier one may have accepted a resize without applying it.
    created_sandbox: bool,
    /// The pod's cgroup may lack its final limits, or the runtime has not been told of them.
    cgroup_is_outdated: bool,
    resync: resync::Resync,
    volumes: VolumeState,
    refresh: Option<refresh::Refresh>,
    sandbox_failures: u32,
    /// The pod's room in the runtime's lists.
    listed: Option<Share>,
    /// The current wait for the pod network has had its event.
    network_wait_noted: bool,
    others: Option<Arc<dyn ListLeaving>>,
    /// The message of the last event about the current wait for an earlier pod.
    obstacle_noted: Option<String>,
    user_namespace: Option<crate::resources::user_namespaces::Mapping>,
    /// Whether `seen` is complete. It is not after a restart or an interrupted step, until the runtime is listed.
    adopted: bool,
    /// The last reading of the runtime failed. The worker still reports, but acts only after the next listing.
    is_stale: bool,
    /// A plan is being executed: if it is interrupted, what it did is not known.
    executing: bool,
    /// Calls started by `uninterrupted` that are still running.
    in_flight: TaskTracker,
    /// Whether the start of the current resize was announced in an event.
    resize_announced: bool,
    /// Instances in `seen` that were removed from the runtime.
    pruned: HashSet<String>,
    /// When the runtime confirmed the stop of instances that it still reports as unknown, by id.
    stopped_unknown: HashMap<String, Timestamp>,
    /// The stop signals that the runtime reports, by container id.
    stop_signals: HashMap<String, &'static str>,
    /// The pod-level resources with which this worker last started a container, by its name.
    pod_level_at_start: HashMap<String, ResourceRequirements>,
    /// When the current resize began, if it affects a running container.
    resize_began: Option<Instant>,
    /// The time spent on images so far. `None` once the start latency is recorded, and for an adopted pod.
    pull_time: Option<Duration>,
    cgroup_removal_attempts: u32,
    created: Instant,
    running_noted: bool,
    /// Dropped to signal that an evicted pod's resources are released. There is one for each caller that waits.
    evicted: Vec<oneshot::Sender<()>>,
    /// Whether the containers and logs are to be removed as soon as the status is final.
    must_reclaim: bool,
}

#[derive(Default)]
struct VolumeState {
    ready: bool,
    refresh_at: Option<Timestamp>,
    failures: u32,
    retry_at: Option<Timestamp>,
}

impl Worker {
    /// A worker for a pod; `rejected` when admission refused it; `fresh` when the runtime cannot know it.
    pub fn new(
        host: Arc<Host>,
        mailbox: Arc<Mailbox>,
        rejected: Option<(String, String)>,
        fresh: bool,
    ) -> Self {
        let pod = mailbox.pod();
        let known = Known {
            host_ips: host.settings.host_ips.clone(),
            start_time: Some(Timestamp::now()),
            runtime_name: host.settings.runtime_name.clone(),
            failed: rejected,
            ..Known::default()
        };
        let remembered = crate::rules::allocation::remembered(&pod_copies::without_volumes(&pod));
        let seen = Seen {
            restart_bounds: Some(host.config.restart_bounds),
            applied_to_pod: pod::spec(&remembered).resources.clone(),
            superseded: probes::remembered::superseded(&pod).collect(),
            ..Seen::default()
        };
        let probes = Probes::with(probes::Inputs::from(&*host), mailbox.clone());
        Worker {
            sandbox_limits: resources::of_pod(&remembered),
            amounts: amounts::check(&pod),
            created_sandbox: false,
            cgroup_is_outdated: crate::rules::allocation::is_in_progress(&pod),
            resync: resync::Resync::new(),
            is_stale: false,
            host,
            mailbox,
            pod,
            phase: Phase::Syncing,
            seen,
            known,
            probes,
            reported: None,
            reported_at: Instant::now(),
            sandbox_config: None,
            volumes: VolumeState::default(),
            refresh: None,
            sandbox_failures: 0,
            listed: None,
            network_wait_noted: false,
            others: None,
            obstacle_noted: None,
            adopted: fresh,
            executing: false,
            in_flight: TaskTracker::new(),
            user_namespace: None,
            resize_announced: false,
            pruned: HashSet::new(),
            stopped_unknown: HashMap::new(),
            stop_signals: HashMap::new(),
            pod_level_at_start: HashMap::new(),
            resize_began: None,
            pull_time: fresh.then_some(Duration::ZERO),
            cgroup_removal_attempts: 0,
            created: Instant::now(),
            running_noted: false,
            evicted: Vec::new(),
            must_reclaim: false,
        }
    }

    /// Runs until nothing of the pod is left here.
    pub async fn run(mut self) {
        if self.known.failed.is_some() {
            self.phase = next_phase(self.phase, PodEvent::Rejected);
        }
        self.restore_final_status();
        ACTIVITY
            .worker_start
            .observe(self.created.elapsed().as_secs_f64());
        ACTIVITY
            .containers_per_pod
            .observe(pod::containers(&self.pod).len() as f64);
        // The steps are boxed, so that an idle pod's task does not hold their memory.
        loop {
            Box::pin(self.take_mail()).await;
            let next = match self.phase {
                // Acting on an unknown state could duplicate containers, or remove volumes under running ones.
                Phase::Syncing | Phase::Terminating if !self.adopted => Next::Wait(None),
                Phase::Syncing => {
                    let (mailbox, started) = (self.mailbox.clone(), Instant::now());
                    let operation = if self.running_noted { "sync" } else { "create" };
                    tokio::select! {
                        biased;
                        () = mailbox.termination() => {
                            self.note_evictions(mailbox.take_evictions());
                            self.phase = next_phase(self.phase, PodEvent::DeleteRequested);
                            self.in_flight.close();
                            self.in_flight.wait().await;
                            self.adopted &= !self.executing;
                            Next::Again
                        }
                        next = Box::pin(self.sync()) => {
                            self.host.metrics.pod_worker(operation, started.elapsed());
                            next
                        }
                    }
                }
                Phase::Terminating => Box::pin(self.terminate()).await,
                Phase::Terminated => Box::pin(self.release()).await,
                Phase::Released => Box::pin(self.released()).await,
            };
            match next {
                Next::Again => {}
                Next::Wait(until) => self.wait(until).await,
                Next::Stop => return,
            }
        }
    }

    /// Runs `call` to completion even if the pod is deleted meanwhile.
    ///
    /// A cancelled create or start call can leave a process in the pod's cgroup that the runtime no longer lists.
    async fn uninterrupted<T: Send + 'static>(
        &mut self,
        call: impl Future<Output = Result<T, tonic::Status>> + Send + 'static,
    ) -> Result<T, tonic::Status> {
        let task = self.in_flight.spawn(call);
        self.reporting(task)
            .await
            .map_err(|error| tonic::Status::internal(error.to_string()))?
    }

    /// Takes what came in, and reads from the runtime what changed there.
    async fn take_mail(&mut self) {
        let mail = self.mailbox.take();
        self.seen.note_update(&self.pod, &mail.pod);
        // An ephemeral container may mount a volume that was not needed before.
        self.volumes.ready &= Arc::ptr_eq(&self.pod, &mail.pod)
            || pod::used_volumes(&self.pod).count() == pod::used_volumes(&mail.pod).count();
        let is_resized =
            !Arc::ptr_eq(&self.pod, &mail.pod) && crate::rules::allocation::is_resize(&self.pod, &mail.pod);
        if !Arc::ptr_eq(&self.pod, &mail.pod) {
            self.amounts = amounts::check(&mail.pod);
        }
        self.pod = mail.pod;
        if is_resized && self.phase == Phase::Syncing {
            // Also if no running container is affected, in which case the resize is complete at once.
            self.begin_resize();
        }
        if mail.refresh_volumes {
            // Whatever was missing may be there now. What is mounted stays good, even if its source is gone.
            self.volumes.refresh_at = Some(Timestamp::now());
            self.volumes.retry_at = None;
        }
        self.note_evictions(mail.evictions);
        self.must_reclaim |= mail.reclaim;
        self.note_pending_resize(mail.pending);
        self.take_verdicts();
        if matches!(self.phase, Phase::Terminated | Phase::Released) {
            // The status is final.
            return;
        }
        if mail.relist || !self.adopted {
            self.observe_all().await;
        } else {
            for id in mail.dirty {
                self.observe_container(&id).await;
            }
        }
    }

    /// Records evictions. A pod that is already terminating keeps its own reason.
    fn note_evictions(&mut self, evictions: Vec<Eviction>) {
        if self.phase == Phase::Released {
            return;
        }
        for eviction in evictions {
            if self.phase == Phase::Syncing {
                self.known.disrupted = eviction.disrupted.then(|| eviction.message.clone());
                self.known.failed = Some((eviction.reason.into(), eviction.message));
            }
            // A shutdown keeps the logs.
            self.must_reclaim |= !*self.host.shutting_down.borrow();
            self.evicted.retain(|earlier| !earlier.is_closed());
            self.evicted.push(eviction.held);
        }
    }

    /// Returns whether there were any.
    fn take_verdicts(&mut self) -> bool {
        let verdicts = self.mailbox.take_verdicts();
        for verdict in &verdicts {
            let slot = self.seen.probes.entry(verdict.container_id.clone()).or_default();
            match verdict.probe {
                probes::Type::Startup => slot.started = Some(verdict.success),
                probes::Type::Readiness => slot.ready = Some(verdict.success),
                probes::Type::Liveness => slot.live = Some(verdict.success),
            }
        }
        !verdicts.is_empty()
    }

    async fn wait(&self, until: Option<Timestamp>) {
        let Some(until) = until else {
            return self.mailbox.arrived().await;
        };
        let left = until.duration_since(Timestamp::now()).max(SignedDuration::ZERO);
        let left = Duration::try_from(left).unwrap_or_default();
        // A timeout and new mail are handled alike.
        let _ = tokio::time::timeout(left, self.mailbox.arrived()).await;
    }

    /// One round for a pod that is to run.
    async fn sync(&mut self) -> Next {
        let now = Timestamp::now();
        self.follow_clock(now);
        self.note_refresh(now);
        if pod::is_terminal_phase(pod::phase(&self.pod)) {
            self.phase = next_phase(self.phase, PodEvent::Finished);
            return Next::Again;
        }
        if self.deadline().is_some_and(|at| at <= now) {
            return self.fail(
                "DeadlineExceeded",
                "Pod was active on the node longer than the specified deadline",
            );
        }
        if self.is_stale {
            self.report();
            return Next::Wait(None);
        }
        let plan = crate::rules::plan::pod_actions(&self.basis(), &self.seen, now);
        self.known
            .waiting
            .retain(|name, _| plan.waiting.contains_key(name) || self.seen.retry_at.contains_key(name));
        for (name, waiting) in &plan.waiting {
            self.report_back_off(name, waiting);
        }
        self.known.waiting.extend(plan.waiting.clone());
        self.probes.reconcile(&self.pod, &self.seen);
        self.settle_cgroup(now).await;
        self.note_resize_progress();
        self.report();
        if plan.finished {
            self.phase = next_phase(self.phase, PodEvent::Finished);
            return Next::Again;
        }
        if plan.actions.is_empty() {
            self.refresh_volumes(now).await;
            let prune_at = self.prune(now).await;
            return Next::Wait(self.wake_at(&plan, now).into_iter().chain(prune_at).min());
        }
        self.executing = true;
        let next = self.execute(plan.actions).await;
        self.executing = false;
        match next {
            _ if self.phase != Phase::Syncing => Next::Again,
            Next::Wait(until) => Next::Wait(until.into_iter().chain(self.deadline()).min()),
            next => next,
        }
    }

    /// The earliest of everything that has a time.
    fn wake_at(&self, plan: &crate::rules::plan::PodPlan, now: Timestamp) -> Option<Timestamp> {
        let planned = plan.retry_after.and_then(|d| now.checked_add(d).ok());
        [
            planned,
            self.deadline(),
            // A refresh wakes the worker when it ends.
            self.volumes.refresh_at.filter(|_| self.refresh.is_none()),
            self.volumes.retry_at.filter(|_| self.refresh.is_none()),
            self.seen.pod_resize_retry_at.filter(|at| *at > now),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn deadline(&self) -> Option<Timestamp> {
        let seconds = pod::spec(&self.pod).active_deadline_seconds?;
        let reported = self
            .pod
            .status
            .as_ref()
            .and_then(|s| s.start_time.as_ref())
            .map(|t| t.0);
        reported
            .or(self.known.start_time)?
            .checked_add(SignedDuration::from_secs(seconds))
            .ok()
    }

    fn fail(&mut self, reason: &str, message: &str) -> Next {
        use keelson_client::EventType;
        self.host.pod_event(&self.pod, EventType::Normal, reason, message);
        self.known.failed = Some((reason.into(), message.into()));
        self.phase = next_phase(self.phase, PodEvent::Rejected);
        Next::Again
    }
}
