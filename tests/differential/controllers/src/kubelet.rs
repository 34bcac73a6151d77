//! The part of the kubelets: selects pods and renders the status of each scripted outcome.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::case::{PodAction, PodState, Selection, items};
use crate::normalize::has_condition;

/// Steps have distinct times only up to this number.
pub const STEPS_MAX: usize = 16;

/// Less than the age of every pod that is `Ready`, and more than that of one that is `RecentlyReady`.
pub const MIN_READY_SECONDS: i64 = 3600;

/// The times that pods report.
#[derive(Clone, Copy)]
pub struct Clock {
    pub run_start: Timestamp,
    pub step: usize,
}

impl Clock {
    /// Controllers compare ages by their binary logarithm, so each step's age is less than half of the previous one.
    fn long_ago(self, order: i64) -> String {
        let steps_left = i32::try_from(STEPS_MAX.saturating_sub(self.step)).unwrap_or_default();
        let age = SignedDuration::from_secs_f64(2.0 * MIN_READY_SECONDS as f64 * 2.1_f64.powi(steps_left));
        format_time(self.run_start - age + SignedDuration::from_secs(order))
    }
}

fn format_time(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

pub fn select<'a>(pods: &'a [Value], selection: &Selection) -> Vec<&'a Value> {
    let in_state = |state: PodState| {
        pods.iter()
            .filter(|pod| is_in_state(pod, state))
            .collect::<Vec<_>>()
    };
    match selection {
        Selection::All(state) => in_state(*state),
        Selection::WithImage(state, image) => in_state(*state)
            .into_iter()
            .filter(|pod| pod["spec"]["containers"][0]["image"] == **image)
            .collect(),
        Selection::One(state, index) => in_state(*state)
            .into_iter()
            .cycle()
            .skip(*index)
            .take(1)
            .collect(),
        Selection::Named(name) => pods
            .iter()
            .filter(|pod| pod["metadata"]["name"] == **name)
            .collect(),
    }
}

pub fn is_finished(pod: &Value) -> bool {
    pod["status"]["phase"] == "Succeeded" || pod["status"]["phase"] == "Failed"
}

fn is_in_state(pod: &Value, state: PodState) -> bool {
    let terminating = pod["metadata"]["deletionTimestamp"].is_string();
    let active = !terminating && !is_finished(pod);
    match state {
        PodState::Active => active,
        PodState::Unready => active && pod["spec"]["nodeName"].is_string() && !has_condition(pod, "Ready"),
        PodState::Ready => active && has_condition(pod, "Ready"),
        PodState::Terminating => terminating,
        PodState::Unscheduled => active && pod["spec"]["nodeName"].is_null(),
    }
}

/// The status that the action reports, if any. Its message names the step, which stands in for the times.
pub fn render_status(pod: &Value, action: &PodAction, clock: Clock) -> Option<Value> {
    let (ready, time, exit_code) = match *action {
        PodAction::Ready { order } => (true, clock.long_ago(order), None),
        PodAction::RecentlyReady => (true, format_time(clock.run_start), None),
        PodAction::Unready { .. } => (false, clock.long_ago(0), None),
        PodAction::Exit { code, .. } => (false, clock.long_ago(0), Some(code)),
        // Keelson takes a time that is more than ten minutes ahead for a wrong clock, and does not back off.
        PodAction::RecentlyFailed => (
            false,
            format_time(clock.run_start + SignedDuration::from_mins(9)),
            Some(1),
        ),
        PodAction::FinishDeletion => (false, clock.long_ago(0), Some(137)),
        PodAction::Delete | PodAction::ForceDelete | PodAction::Evict | PodAction::Patch(_) => return None,
    };
    let (phase, state) = match exit_code {
        None => ("Running", json!({"running": {"startedAt": time}})),
        Some(code) => (
            if code == 0 { "Succeeded" } else { "Failed" },
            json!({"terminated": {"exitCode": code, "startedAt": time, "finishedAt": time}}),
        ),
    };
    let restarts = match *action {
        PodAction::Unready { restarts } => restarts,
        _ => pod["status"]["containerStatuses"][0]["restartCount"]
            .as_i64()
            .unwrap_or_default(),
    };
    let container = |spec: &Value| {
        json!({"name": spec["name"], "image": spec["image"], "imageID": "", "ready": ready,
               "restartCount": restarts, "state": state})
    };
    let condition = |name: &str, holds: bool| {
        json!({"type": name, "status": if holds { "True" } else { "False" },
            "lastTransitionTime": time})
    };
    let mut conditions = items(&pod["status"]["conditions"]).to_vec();
    // The disruption controller would take two minutes to clear the mark of a victim that was spared.
    conditions.retain(|one| one["type"] != "Ready" && !(ready && one["type"] == "DisruptionTarget"));
    conditions.push(condition("Ready", ready));
    if matches!(action, PodAction::Exit { disrupted: true, .. }) && !has_condition(pod, "DisruptionTarget") {
        conditions.push(condition("DisruptionTarget", true));
    }
    Some(json!({
            "phase": phase,
            "message": match action {
                // Controllers do not rank these by step, so such pods must look the same.
    PodAction::RecentlyReady | PodAction::Unready { .. } => format!("{action:?}"),
                _ => format!("{action:?} in step {}", clock.step),
            },
            "startTime": pod["status"]["startTime"].as_str().unwrap_or(&time),
            "conditions": conditions,
            "containerStatuses": items(&pod["spec"]["containers"]).iter().map(container).collect::<Vec<_>>(),
        }))
}
