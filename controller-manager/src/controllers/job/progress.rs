//! Decides whether a Job has succeeded or failed, and writes its conditions.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_controller::Note;

use super::policy;
use super::tally::Tally;
use crate::pods;

const POD_FAILURE_POLICY: &str = "PodFailurePolicy";
const BACKOFF_LIMIT: &str = "BackoffLimitExceeded";
const DEADLINE: &str = "DeadlineExceeded";
const MAX_FAILED_INDEXES: &str = "MaxFailedIndexesExceeded";
const FAILED_INDEXES: &str = "FailedIndexes";

/// How a Job ends.
#[derive(Debug)]
pub(super) struct Outcome {
    pub is_success: bool,
    /// The stored status already has the `SuccessCriteriaMet` or `FailureTarget` condition.
    pub is_stored: bool,
    reason: String,
    message: String,
}

/// The terminal condition of a finished Job.
pub fn finished(job: &Job) -> Option<&JobCondition> {
    find(job, "Complete").or_else(|| find(job, "Failed"))
}

fn find<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    true_condition(job.status.as_ref()?, type_)
}

fn true_condition<'a>(status: &'a JobStatus, type_: &str) -> Option<&'a JobCondition> {
    let conditions = status.conditions.as_ref()?;
    conditions.iter().find(|c| c.type_ == type_ && c.status == "True")
}

/// The Job's outcome, once it has one. A stored outcome is final, and failure takes precedence over success.
pub(super) fn outcome(spec: &JobSpec, status: &JobStatus, tally: &Tally, now: Timestamp) -> Option<Outcome> {
    let criteria_met = true_condition(status, "SuccessCriteriaMet");
    if let Some(stored) = criteria_met.or_else(|| true_condition(status, "FailureTarget")) {
        return Some(Outcome {
            is_success: criteria_met.is_some(),
            is_stored: true,
            reason: stored.reason.clone().unwrap_or_default(),
            message: stored.message.clone().unwrap_or_default(),
        });
    }
    let failure = failure(spec, status, tally, now);
    let is_success = failure.is_none();
    let (reason, message) = failure.or_else(|| success(spec, tally))?;
    Some(Outcome {
        is_success,
        is_stored: false,
        reason: reason.to_owned(),
        message,
    })
}

fn failure(
    spec: &JobSpec,
    status: &JobStatus,
    tally: &Tally,
    now: Timestamp,
) -> Option<(&'static str, String)> {
    let failed_indexes = tally.failed_indexes.count();
    let (reason, message) = if let Some(message) = &tally.fatal_failure {
        (POD_FAILURE_POLICY, message.as_str())
    } else if exceeds_backoff_limit(spec, tally) {
        (BACKOFF_LIMIT, "Job has reached the specified backoff limit")
    } else if deadline_in_s(spec, status, now).is_some_and(|left| left <= 0) {
        (DEADLINE, "Job was active longer than specified deadline")
    } else if spec.max_failed_indexes.is_some_and(|max| failed_indexes > max) {
        (
            MAX_FAILED_INDEXES,
            "Job has exceeded the specified maximal number of failed indexes",
        )
    } else if failed_indexes > 0 && Some(failed_indexes + tally.succeeded) >= spec.completions {
        (FAILED_INDEXES, "Job has failed indexes")
    } else {
        return None;
    };
    Some((reason, message.to_owned()))
}

/// With `restartPolicy: OnFailure` pods do not fail, so container restarts count against the limit.
fn exceeds_backoff_limit(spec: &JobSpec, tally: &Tally) -> bool {
    let limit = spec.backoff_limit.unwrap_or(6);
    let restart_policy = spec
        .template
        .spec
        .as_ref()
        .and_then(|pod| pod.restart_policy.as_deref());
    let unfinished = tally
        .active
        .iter()
        .map(AsRef::as_ref)
        .chain(tally.terminating.iter().copied());
    let containers = unfinished.flat_map(pods::container_statuses);
    let restarts = containers.map(|container| i64::from(container.restart_count));
    tally.failed > limit
        || (restart_policy == Some("OnFailure") && restarts.sum::<i64>() >= i64::from(limit.max(1)))
}

/// Whether enough pods have succeeded. A work queue needs one.
pub(super) fn has_completions(spec: &JobSpec, tally: &Tally) -> bool {
    tally.succeeded >= spec.completions.unwrap_or(1)
}

fn success(spec: &JobSpec, tally: &Tally) -> Option<(&'static str, String)> {
    if let Some(position) = policy::matching_success_rule(spec, &tally.completed_indexes) {
        return Some(("SuccessPolicy", format!("Matched rules at index {position}")));
    }
    let is_complete = tally.active.is_empty() && has_completions(spec, tally);
    is_complete.then(|| {
        (
            "CompletionsReached",
            "Reached expected number of succeeded pods".to_owned(),
        )
    })
}

/// Seconds until the deadline; `None` without one, before the start, and while suspended: a job just resumed still shows
/// the start before its suspension.
pub(super) fn deadline_in_s(spec: &JobSpec, status: &JobStatus, now: Timestamp) -> Option<i64> {
    let suspended = spec.suspend == Some(true) || true_condition(status, "Suspended").is_some();
    let deadline = spec.active_deadline_seconds.filter(|_| !suspended)?;
    let start = status.start_time.as_ref()?.0.as_second();
    Some(start.saturating_add(deadline) - now.as_second())
}

/// Sets the interim condition at once and the final one when the pods have settled. Returns the event to record.
pub(super) fn record_outcome(
    job: &Job,
    status: &mut JobStatus,
    outcome: &Outcome,
    is_settled: bool,
    now: Timestamp,
) -> Option<Note> {
    let Outcome { reason, message, .. } = outcome;
    let (interim, terminal) = if outcome.is_success {
        ("SuccessCriteriaMet", "Complete")
    } else {
        ("FailureTarget", "Failed")
    };
    // Validation requires a start time, also of a Job that finishes while suspended.
    let started = status.start_time.get_or_insert(Time(now)).0;
    set(status, interim, reason, message, now);
    if !is_settled {
        return None;
    }
    set(status, terminal, reason, message, now);
    if outcome.is_success {
        status.completion_time = Some(Time(now.max(started)));
        return Some(Note::normal(job, "Completed", "Job completed"));
    }
    let reasons = [
        POD_FAILURE_POLICY,
        BACKOFF_LIMIT,
        DEADLINE,
        MAX_FAILED_INDEXES,
        FAILED_INDEXES,
    ];
    let reason = reasons.into_iter().find(|known| known == reason);
    Some(Note::warning(job, reason.unwrap_or("Failed"), message))
}

/// Updates the `Suspended` condition and the start time. Returns the event to record.
pub(super) fn record_suspension(
    job: &Job,
    status: &mut JobStatus,
    suspended: bool,
    now: Timestamp,
) -> Option<Note> {
    let before = find(job, "Suspended").is_some();
    let (reason, message, value) = match (suspended, before) {
        (true, false) => ("JobSuspended", "Job suspended", "True"),
        (false, true) => ("JobResumed", "Job resumed", "False"),
        _ => return None,
    };
    let conditions = status.conditions.get_or_insert_default();
    conditions.retain(|c| c.type_ != "Suspended");
    conditions.push(condition("Suspended", value, reason, message, now));
    // The deadline counts from the resumption.
    status.start_time = (!suspended).then_some(Time(now));
    let reason = if suspended { "Suspended" } else { "Resumed" };
    Some(Note::normal(job, reason, message))
}

fn set(status: &mut JobStatus, type_: &str, reason: &str, message: &str, now: Timestamp) {
    let conditions = status.conditions.get_or_insert_default();
    if !conditions.iter().any(|c| c.type_ == type_ && c.status == "True") {
        conditions.retain(|c| c.type_ != type_);
        conditions.push(condition(type_, "True", reason, message, now));
    }
}

fn condition(type_: &str, status: &str, reason: &str, message: &str, now: Timestamp) -> JobCondition {
    JobCondition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_probe_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    }
}
