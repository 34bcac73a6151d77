//! The scheduling loop: hands events to the scheduler, asks it for decisions, and carries them out.
//!
//! One task owns the scheduler. Writes run beside it, at most `limits::WRITES_MAX` at a time; the results of bindings
//! and deletions come back through the same channel as the watches' events. Pods with a reservation may wait for
//! minutes, so they are not counted as writes: `Context::volume_waits` limits their requests.

pub mod metrics;
mod owner_fields;
mod pod_fields;
pub mod prebind;
pub mod recorder;
pub(crate) mod resource_metrics;
pub mod watches;
pub mod writes;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use k8s_openapi::api::resource::v1::ResourceClaim;
use keelson_base::Shutdown;
use keelson_client::set_aside;
use kube::Client;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::sync::{Semaphore, mpsc};

use self::metrics::{Attempt, Metrics};
use self::prebind::waits::{Waiter, Waits};
use self::recorder::{Occurrence, Recorder};
use self::watches::Input;
use self::writes::BindError;
use crate::cache::details::Detail;
use crate::cache::reservation::Reservation;
use crate::decision::scheduler::{Decision, Nomination, Scheduler};
use crate::extenders::{self, Extenders, PreemptionAdvice};
use crate::limits::{EVENTS_MAX, EVENTS_PER_TURN, WRITES_MAX};
use crate::model::pod::{Pod, Uid};
use crate::queue::{Cause, Failure, Millis, Popped};

/// The earlier name of `Context`.
pub use self::Context as Surroundings;

/// What the loop needs besides the scheduler.
#[derive(Clone)]
pub struct Context {
    /// Limits the pods with a reservation that make requests at the same time.
    pub volume_waits: Arc<Semaphore>,
    pub client: Client,
    pub extenders: Arc<Extenders>,
    pub recorder: Recorder,
    pub metrics: Metrics,
    /// Set once every kind is synced.
    pub synced: Arc<AtomicBool>,
}

struct Driver {
    scheduler: Scheduler,
    context: Context,
    sender: mpsc::Sender<Input>,
    started: Instant,
    unsynced: usize,
    writes: usize,
    waits: Waits,
    /// The last write of each pod that is being written: its next one comes after that, so that the last word stays.
    written: HashMap<Uid, oneshot::Receiver<()>>,
    /// Events taken in before this process leads: decisions wait, state does not.
    leading: bool,
}

/// Runs the loop until shutdown. Decisions start when `lead` resolves.
pub async fn run(scheduler: Scheduler, context: Context, lead: impl Future<Output = ()>, shutdown: Shutdown) {
    let (sender, mut receiver) = mpsc::channel(EVENTS_MAX);
    watches::start_all(&context.client, &sender);
    let mut driver = Driver::new(scheduler, context, sender);
    let mut lead = std::pin::pin!(lead);
    driver.take_in(Input::Detail(Detail::TaintRulesKnown(false)));
    loop {
        for _ in 0..EVENTS_PER_TURN {
            let Ok(message) = receiver.try_recv() else { break };
            driver.take_in(message);
        }
        if driver.may_decide() && !shutdown.is_set() && driver.decide_one().await {
            // Watches and writes of this thread get their turn between decisions.
            tokio::task::yield_now().await;
            continue;
        }
        driver.context.metrics.show(driver.scheduler.queue.depths());
        let due = driver.wait();
        tokio::select! {
            Some(message) = receiver.recv() => driver.take_in(message),
            () = &mut lead, if !driver.leading => driver.leading = true,
            () = sleep(due) => {}
            () = shutdown.wait() => return,
        }
    }
}

async fn sleep(due: Option<Duration>) {
    match due {
        Some(due) => tokio::time::sleep(due).await,
        None => std::future::pending().await,
    }
}

impl Driver {
    fn new(scheduler: Scheduler, context: Context, sender: mpsc::Sender<Input>) -> Self {
        Self {
            scheduler,
            context,
            sender,
            started: Instant::now(),
            unsynced: watches::KINDS,
            writes: 0,
            waits: Waits::default(),
            written: HashMap::new(),
            leading: false,
        }
    }

    fn now(&self) -> Millis {
        self.started.elapsed().as_millis() as Millis
    }

    fn may_decide(&self) -> bool {
        self.leading && self.unsynced == 0 && self.writes < WRITES_MAX
    }

    /// How long nothing can be due; `None` when only a message can bring work.
    fn wait(&self) -> Option<Duration> {
        if !self.may_decide() {
            return None;
        }
        let due = self.scheduler.next_due()?;
        Some(Duration::from_millis(due.saturating_sub(self.now()).max(1)))
    }

    fn take_in(&mut self, input: Input) {
        let now = self.now();
        match input {
            Input::Detail(detail) => self.scheduler.observe_detail(detail, now),
            Input::Object(name, inputs) => {
                set_aside::on_panic(|| name, || self.take_in(Input::Batch(inputs)));
            }
            Input::Batch(inputs) => inputs.into_iter().for_each(|input| self.take_in(input)),
            Input::RefusalFailed(uid, spared) => {
                self.scheduler.refusal_failed(&uid, &spared, now);
                self.take_in(Input::Written(uid));
            }
            Input::Observed(observed) => {
                self.waits.observe(&observed);
                self.scheduler.observe(observed, now);
            }
            Input::Synced => {
                self.unsynced = self.unsynced.saturating_sub(1);
                if self.unsynced == 0 {
                    self.context.synced.store(true, Ordering::Relaxed);
                    tracing::info!(nodes = self.scheduler.cluster.live_count(), "caches are synced");
                }
            }
            Input::Bound(uid, success) => {
                if !self.waits.remove(&uid) {
                    self.writes -= 1;
                }
                self.write_ended(&uid);
                self.scheduler.bound(&uid, success, now);
            }
            Input::Written(uid) => {
                self.writes -= 1;
                self.write_ended(&uid);
            }
        }
    }

    fn write_ended(&mut self, uid: &Uid) {
        let last = self.written.get_mut(uid).map(oneshot::Receiver::try_recv);
        if last == Some(Err(TryRecvError::Closed)) {
            self.written.remove(uid);
        }
    }

    /// Decides on one pod and starts its writes; false when no pod is ready. Events wait while extenders are called.
    async fn decide_one(&mut self) -> bool {
        let began = Instant::now();
        let Some((popped, cause)) = self.scheduler.next_with_cause(self.now()) else {
            return false;
        };
        let (context, pod, attempts) = (self.context.clone(), popped.pod.clone(), popped.attempts);
        let mut decision = match self.decide(popped.clone()).await {
            Ok(decision) => decision,
            Err(error) => {
                let now = self.now();
                self.scheduler.queue.requeue(popped, Failure::Error, now);
                self.writes += 1;
                self.write(pod.uid.clone(), async move {
                    report_error(&context, &pod, keelson_base::error::chain(error.as_ref())).await;
                    count(&context, &pod, "error", began);
                    Input::Written(pod.uid.clone())
                });
                return true;
            }
        };
        context.metrics.algorithm.observe(began.elapsed().as_secs_f64());
        if cause == Cause::SlowPass && matches!(decision, Decision::Bind { .. }) {
            report_missing_wake_up(&context, &pod);
        }
        let waiter = match &mut decision {
            Decision::Bind {
                reservation: Some(reservation),
                ..
            } => Some(self.waits.add(&pod, reservation, context.volume_waits.clone())),
            Decision::Bind { .. } => None,
            Decision::Refuse { victims, .. } => {
                if !victims.is_empty() {
                    context.metrics.preemption_attempts.inc();
                    context.metrics.preemption_victims.observe(victims.len() as f64);
                }
                // A victim that still waits for its volumes or devices only has to give up the node.
                victims.retain(|victim| !self.waits.cancel(&victim.uid));
                None
            }
        };
        self.writes += usize::from(waiter.is_none());
        self.write(
            pod.uid.clone(),
            carry_out(context, decision, waiter, began, attempts, cause),
        );
        true
    }

    /// Asks the extenders, and decides. A panic fails only this attempt of this pod.
    async fn decide(&mut self, popped: Popped) -> anyhow::Result<Decision> {
        const PANICKED: &str = "internal error; see the scheduler's log";
        let pod = popped.pod.clone();
        let name = || format!("Pod {}", pod.full_name());
        let (extenders, scheduler) = (&self.context.extenders, &mut self.scheduler);
        let (mut advice, mut on_preemption) = (None, PreemptionAdvice::default());
        if extenders.are_interested(&pod) {
            let nodes = set_aside::on_panic(name, || scheduler.feasible_nodes(&pod)).context(PANICKED)?;
            advice = Some(extenders.consult_with(&pod, nodes, &mut on_preemption).await?);
        }
        if !extenders.reviewers(&pod).is_empty() {
            let propose = || scheduler.propose_victims(&pod, advice.as_ref(), &on_preemption);
            let proposal = set_aside::on_panic(name, propose).context(PANICKED)?;
            on_preemption.approved = Some(extenders.review(&pod, proposal, &scheduler.cluster).await?);
        }
        let now = self.now();
        let decide = || {
            self.scheduler
                .decide_with(popped, advice.as_ref(), &on_preemption, now)
        };
        set_aside::on_panic(name, decide).context(PANICKED)
    }

    /// Runs a pod's write in the background, after its previous one.
    fn write(&mut self, uid: Uid, write: impl Future<Output = Input> + Send + 'static) {
        let (ends, ended) = oneshot::channel();
        let (previous, sender) = (self.written.insert(uid, ended), self.sender.clone());
        tokio::spawn(async move {
            if let Some(previous) = previous {
                // Nothing is ever sent: the sender is dropped when the write has ended.
                _ = previous.await;
            }
            let result = write.await;
            drop(ends);
            // The loop may be gone at shutdown.
            _ = sender.send(result).await;
        });
    }
}

async fn carry_out(
    context: Context,
    decision: Decision,
    waiter: Option<Waiter>,
    began: Instant,
    attempts: u32,
    cause: Cause,
) -> Input {
    match decision {
        Decision::Bind {
            pod,
            node,
            reservation,
        } => {
            let success = match reservation.zip(waiter) {
                // Boxed, so that the task of an ordinary pod stays small.
                Some((reservation, waiter)) => {
                    Box::pin(bind_reserved(&context, &pod, &reservation, waiter)).await
                }
                None => {
                    let result = write_binding(&context, &pod, &node).await;
                    report_binding(&context, &pod, &node, result).await
                }
            };
            count(&context, &pod, if success { "scheduled" } else { "error" }, began);
            if success {
                let age_s = jiff::Timestamp::now().as_second() - pod.created_s;
                context.metrics.observe_scheduled(attempts, age_s.max(0) as f64);
            }
            Input::Bound(pod.uid.clone(), success)
        }
        Decision::Refuse {
            pod,
            message,
            nomination,
            victims,
            deallocation,
        } => {
            count(&context, &pod, "unschedulable", began);
            // The nomination is written first, because it reserves the room that is about to be made.
            let is_reported = report_refusal(&context, &pod, message, &nomination, cause).await;
            let made = match (&nomination, deallocation) {
                (Nomination::Node(node), _) => preempt(&context, &pod, node, victims).await,
                (_, Some(claim)) => deallocate(&context, &pod, &claim).await,
                _ => Ok(()),
            };
            match made {
                Ok(()) if is_reported => Input::Written(pod.uid.clone()),
                // Autoscalers add nodes only for pods whose status says that they are unschedulable.
                Ok(()) => Input::RefusalFailed(pod.uid.clone(), Vec::new()),
                Err(Spared(victims)) => Input::RefusalFailed(pod.uid.clone(), victims),
            }
        }
    }
}

fn count(context: &Context, pod: &Pod, result: &'static str, began: Instant) {
    let attempt = Attempt {
        result,
        profile: pod.class.scheduler_name.to_string(),
    };
    context.metrics.attempts.get_or_create(&attempt).inc();
    context
        .metrics
        .attempt_duration
        .get_or_create(&attempt)
        .observe(began.elapsed().as_secs_f64());
}

async fn write_binding(context: &Context, pod: &Pod, node: &str) -> Result<(), BindError> {
    if let Some(extender) = context.extenders.binder(pod) {
        match extender.bind(pod, node).await {
            Err(error) if extender.is_ignorable() => extenders::log_skipped(error),
            result => return Ok(result?),
        }
    }
    writes::bind(&context.client, pod, node).await
}

/// Binds a pod once its volumes and devices are ready. Returns whether it is bound.
async fn bind_reserved(
    context: &Context,
    pod: &Arc<Pod>,
    reservation: &Reservation,
    mut waiter: Waiter,
) -> bool {
    let (node, signals) = (&*reservation.node, waiter.signals.clone());
    waiter.acquire().await;
    // Tells autoscalers, and a restarted scheduler, that the node is taken while volumes and devices are prepared.
    write_status(context, pod, Some(writes::nomination_patch(pod, Some(node)))).await;
    let prepared = tokio::select! {
        prepared = prebind::prepare(&context.client, pod, reservation, &mut waiter) => Some(prepared),
        () = signals.cancelled.notified() => None,
    };
    // After a failure the pod will not be bound, so a preemptor can still cancel it instead of deleting it.
    let Some(prepared) = prepared.filter(|result| result.is_err() || signals.end_wait()) else {
        let note = "the pod was deleted or preempted while its volumes and devices were being prepared, \
                    or its node was deleted";
        record_failure(context, pod, note.to_owned());
        write_status(context, pod, Some(writes::nomination_patch(pod, None))).await;
        return false;
    };
    // A timeout ends the wait without a permit.
    waiter.acquire().await;
    let result = match prepared {
        Ok(()) => write_binding(context, pod, node).await,
        Err(error) => {
            // The next attempt would prefer the nominated node, where provisioning may fail for ever.
            write_status(context, pod, Some(writes::nomination_patch(pod, None))).await;
            Err(error.into())
        }
    };
    report_binding(context, pod, node, result).await
}

/// Returns whether the pod is bound.
async fn report_binding(
    context: &Context,
    pod: &Arc<Pod>,
    node: &str,
    result: Result<(), BindError>,
) -> bool {
    match result {
        Ok(()) => {
            let note = format!("Successfully assigned {} to {node}", pod.full_name());
            tracing::debug!(pod = pod.full_name(), node, "bound");
            context
                .recorder
                .record(Occurrence::new(pod, "Normal", "Scheduled", "Binding", note));
            true
        }
        Err(error) => {
            report_error(
                context,
                pod,
                format!("binding rejected: {}", keelson_base::error::chain(&error)),
            )
            .await;
            false
        }
    }
}

async fn report_error(context: &Context, pod: &Arc<Pod>, error: String) {
    tracing::warn!(pod = pod.full_name(), error, "scheduling failed; retrying");
    let patch = writes::refusal_patch(
        pod,
        "SchedulerError",
        &error,
        &Nomination::Keep,
        jiff::Timestamp::now(),
    );
    record_failure(context, pod, error);
    write_status(context, pod, patch).await;
}

/// Returns whether the pod's status has the refusal. A slow pass that changes nothing makes no request.
async fn report_refusal(
    context: &Context,
    pod: &Pod,
    message: String,
    nomination: &Nomination,
    cause: Cause,
) -> bool {
    tracing::debug!(pod = pod.full_name(), message, "unschedulable");
    let patch = writes::refusal_patch(pod, "Unschedulable", &message, nomination, jiff::Timestamp::now());
    if patch.is_some() || cause == Cause::Event {
        record_failure(context, pod, message);
    }
    write_status(context, pod, patch).await
}

/// The slow pass has placed a pod. No watch shows the state of extenders, so that is expected for their pods.
fn report_missing_wake_up(context: &Context, pod: &Pod) {
    context.metrics.scheduled_after_flush.inc();
    if !context.extenders.are_interested(pod) {
        tracing::warn!(
            pod = pod.full_name(),
            "the slow pass found work: no event woke a pod that fits"
        );
    }
}

fn record_failure(context: &Context, pod: &Pod, note: String) {
    let occurrence = Occurrence::new(pod, "Warning", "FailedScheduling", "Scheduling", note);
    context.recorder.record(occurrence);
}

/// The victims that were not deleted, after a failure to make room.
struct Spared(Vec<Arc<Pod>>);

/// Deletes the victims in order. After a failure the pod cannot fit, so the remaining ones are spared.
async fn preempt(context: &Context, pod: &Pod, node: &str, mut victims: Vec<Arc<Pod>>) -> Result<(), Spared> {
    victims.retain(|victim| !victim.deleting);
    for (at, victim) in victims.iter().enumerate() {
        if let Err(error) = writes::evict(&context.client, pod, victim).await {
            let error = keelson_base::error::chain(&error);
            tracing::warn!(
                pod = pod.full_name(),
                victim = victim.full_name(),
                error,
                "cannot preempt"
            );
            // The error may describe a pod of another namespace, so the event leaves it out.
            let note = format!("cannot delete a victim on node {node}; see the scheduler's log");
            record_failure(context, pod, note);
            return Err(Spared(victims.split_off(at)));
        }
        let note = format!("Preempted by pod {} on node {node}", pod.uid.0);
        let occurrence = Occurrence::new(victim, "Normal", "Preempted", "Preempting", note);
        context.recorder.record(occurrence);
    }
    Ok(())
}

async fn deallocate(context: &Context, pod: &Pod, claim: &ResourceClaim) -> Result<(), Spared> {
    writes::deallocate(&context.client, claim).await.map_err(|error| {
        let note = format!(
            "cannot deallocate a ResourceClaim: {}",
            keelson_base::error::chain(&error)
        );
        tracing::warn!(pod = pod.full_name(), "{note}");
        record_failure(context, pod, note);
        Spared(Vec::new())
    })
}

/// Returns false if the write failed.
async fn write_status(context: &Context, pod: &Pod, patch: Option<serde_json::Value>) -> bool {
    let Some(patch) = patch else { return true };
    let written = writes::patch_status(&context.client, pod, patch).await;
    if let Err(error) = &written {
        let error = keelson_base::error::chain(error);
        tracing::warn!(pod = pod.full_name(), error, "cannot write the pod's status");
    }
    written.is_ok()
}

#[cfg(test)]
mod tests;
