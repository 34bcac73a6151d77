//! Reports the pod's status and container events.

use super::{Mailbox, Worker};
use crate::resources::activity::ACTIVITY;
use crate::rules::plan::actions::Waiting;
use crate::rules::{pod, pod_copies, status};
use crate::settings::limits;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use keelson_client::EventType;
use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::time::Instant;

/// What happened while the worker awaited a step.
enum Progress<T> {
    Done(T),
    Mail,
    Slow,
}

/// Returns `Slow` only once, and then clears `slow_at`.
async fn next_progress<T>(
    step: Pin<&mut impl Future<Output = T>>,
    mailbox: &Mailbox,
    slow_at: &mut Option<Instant>,
) -> Progress<T> {
    tokio::select! {
        biased;
        result = step => Progress::Done(result),
        () = tokio::time::sleep_until(slow_at.unwrap_or_else(Instant::now)), if slow_at.is_some() => {
            *slow_at = None;
            Progress::Slow
        }
        () = mailbox.arrived() => Progress::Mail,
    }
}

impl Worker {
    /// Generates the status and hands it to the sender.
    pub(super) fn report(&mut self) {
        self.publish_fingerprint();
        self.known.recursive_read_only = self.handler_features().recursive_read_only_mounts;
        let basis = self.basis();
        let mut status = status::generate(&basis, &self.seen, &self.known, Timestamp::now());
        self.add_stop_signals(&mut status);
        self.add_device_health(&basis, &mut status);
        self.record_start_latency(&status);
        if !self.running_noted && status.phase.as_deref() == Some("Running") {
            self.running_noted = true;
            self.host.metrics.step("total", self.created.elapsed());
        }
        self.host
            .metrics
            .terminations(&basis.status.unwrap_or_default(), &status);
        self.save_static_status(&status);
        self.reported = Some(status.clone());
        self.host.sender.set(&self.pod, status);
        self.reported_at = std::time::Instant::now();
    }

    /// Awaits a step that may take minutes, and reports the results of probes meanwhile. Other mail waits.
    ///
    /// A slow step also has the progress before it reported, such as the new sandbox before an image pull.
    pub(super) async fn reporting<T>(&mut self, step: impl Future<Output = T>) -> T {
        let (mut step, mut has_mail) = (pin!(step), false);
        let mut slow_at = Some(Instant::now() + limits::SLOW_STEP);
        let result = loop {
            match next_progress(step.as_mut(), &self.mailbox, &mut slow_at).await {
                Progress::Done(result) => break result,
                Progress::Slow => self.report_or_delay(&mut slow_at),
                Progress::Mail => {
                    has_mail = true;
                    if self.take_verdicts() {
                        // A startup probe that has succeeded lets the other probes begin.
                        self.probes.reconcile(&self.pod, &self.seen);
                        self.report_or_delay(&mut slow_at);
                    }
                }
            }
        };
        if has_mail {
            self.mailbox.wake();
        }
        result
    }

    fn report_or_delay(&mut self, due: &mut Option<Instant>) {
        match self.report_delay() {
            Duration::ZERO => self.report(),
            delay => *due = Some(Instant::now() + delay),
        }
    }

    /// Only for containers that set one: an API server that has the feature turned off drops the field in both places.
    fn add_stop_signals(&self, status: &mut PodStatus) {
        let lists = [
            &mut status.init_container_statuses,
            &mut status.container_statuses,
        ];
        for one in lists.into_iter().flatten().flatten() {
            let reported = || {
                pod::find(&self.pod, &one.name)?
                    .container
                    .lifecycle
                    .as_ref()?
                    .stop_signal
                    .as_ref()?;
                self.stop_signals.get(&self.seen.runtime.latest(&one.name)?.id)
            };
            // The status of a removed container is a copy of its last one.
            if self.seen.runtime.latest(&one.name).is_some() {
                one.stop_signal = reported().map(|signal| (*signal).to_owned());
            }
        }
    }

    /// The last report stays once the devices are released, because it may explain a failure.
    fn add_device_health(&self, basis: &Pod, status: &mut PodStatus) {
        let (host, pod) = (&self.host, &*self.pod);
        let users = pod::containers(pod)
            .iter()
            .filter(|container| pod::may_have_devices(container));
        let users: HashMap<_, _> = users.map(|container| (&container.name, container)).collect();
        for one in status.container_statuses.iter_mut().flatten() {
            let Some(container) = users.get(&one.name) else {
                continue;
            };
            // An unreadable checkpoint is reported when the container starts.
            let found = [
                host.devices.health(pod, &one.name),
                host.claims.health(pod, container),
            ];
            let found: Vec<_> = found.into_iter().flatten().flatten().collect();
            let last = || {
                pod::api_container_status(basis, pod::Kind::Regular, &one.name)?
                    .allocated_resources_status
                    .clone()
            };
            one.allocated_resources_status = Some(found).filter(|found| !found.is_empty()).or_else(last);
        }
    }

    /// Records the time from the pod's creation until all its containers have started.
    fn record_start_latency(&mut self, status: &PodStatus) {
        let containers = status.container_statuses.as_deref().unwrap_or_default();
        let is_running =
            |one: &ContainerStatus| one.state.as_ref().is_some_and(|state| state.running.is_some());
        let has_started = !containers.is_empty() && containers.iter().all(is_running);
        let Some(pull_time) = self.pull_time.take_if(|_| has_started) else {
            return;
        };
        let created = self.pod.metadata.creation_timestamp.as_ref();
        let total = created.map_or(0.0, |at| {
            Timestamp::now().duration_since(at.0).as_secs_f64().max(0.0)
        });
        let own = (total - pull_time.as_secs_f64()).max(0.0);
        ACTIVITY.pod_start_total.observe(total);
        ACTIVITY.pod_start_sli.observe(own);
        if !pod::host_network(&self.pod) && ACTIVITY.first_network_pod.get() == 0.0 {
            ACTIVITY.first_network_pod.set(own);
        }
    }

    /// The pod without its volumes, and with the status reported last: the API server's copy may be older than that.
    pub(super) fn basis(&self) -> Pod {
        let mut pod = pod_copies::without_volumes(&self.pod);
        if let Some(reported) = &self.reported {
            let api = pod.status.take().unwrap_or_default();
            pod.status = Some(merge(api, reported.clone()));
        }
        pod
    }

    /// The event of a container that is held back, once per attempt.
    pub(super) fn report_back_off(&self, name: &str, waiting: &Waiting) {
        if self
            .known
            .waiting
            .get(name)
            .is_some_and(|w| w.message == waiting.message)
        {
            return;
        }
        if waiting.reason == "CrashLoopBackOff"
            && let Some(member) = pod::find(&self.pod, name)
        {
            let message = format!(
                "Back-off restarting failed container {name} in pod {}",
                pod::full_name(&self.pod)
            );
            self.host.event(
                pod::reference(&self.pod, Some((member.kind, name))),
                EventType::Warning,
                "BackOff",
                message,
            );
        }
    }

    /// An event about a container.
    pub(super) fn container_event(
        &self,
        kind: pod::Kind,
        name: &str,
        type_: EventType,
        reason: &str,
        message: String,
    ) {
        self.host.event(
            pod::reference(&self.pod, Some((kind, name))),
            type_,
            reason,
            message,
        );
    }
}

/// The reported status with the conditions others wrote meanwhile.
fn merge(api: PodStatus, mut reported: PodStatus) -> PodStatus {
    let own = reported.conditions.get_or_insert_default();
    let mut places = HashMap::new();
    for (place, condition) in own.iter().enumerate() {
        places.entry(condition.type_.clone()).or_insert(place);
    }
    for condition in api.conditions.into_iter().flatten() {
        let place = *places.entry(condition.type_.clone()).or_insert(own.len());
        match own.get_mut(place) {
            None => own.push(condition),
            Some(mine) if !status::patch::is_owned(&mine.type_, mine.reason.as_deref()) => *mine = condition,
            Some(_) => {}
        }
    }
    if api.phase.as_deref().is_some_and(pod::is_terminal_phase) {
        // A terminal phase and its reason are final, also if another component set them.
        (reported.phase, reported.reason, reported.message) = (api.phase, api.reason, api.message);
    }
    reported.start_time = api.start_time.or(reported.start_time);
    reported.qos_class = api.qos_class.or(reported.qos_class);
    reported
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_slow_step_causes_one_report() {
        let mailbox = Mailbox::new(Default::default());
        let mut slow_at = Some(Instant::now());
        let quick = next_progress(pin!(async {}), &mailbox, &mut slow_at).await;
        assert!(matches!(quick, Progress::Done(())));
        let mut pull = pin!(std::future::pending::<()>());
        let first = next_progress(pull.as_mut(), &mailbox, &mut slow_at).await;
        assert!(matches!(first, Progress::Slow));
        mailbox.wake();
        let second = next_progress(pull, &mailbox, &mut slow_at).await;
        assert!(matches!(second, Progress::Mail) && slow_at.is_none());
    }
}
