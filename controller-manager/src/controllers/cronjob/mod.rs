//! CronJob controller: creates Jobs on a schedule.
//!
//! A Job is named after its scheduled minute, which prevents duplicates. The status is derived from the Jobs, so a
//! restart between a creation and the status update loses nothing.

mod due;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Action, Failure, Note, Plan, Planner, Queue, Verb, packed};
use keelson_rules::cron::{self as schedule, CronError};
use parking_lot::Mutex;
use serde_json::json;

use self::due::Times;
use crate::clock::Now;
use crate::context::Context;
use crate::controllers::job::finished;
use crate::{owner, triggers};

const NAME: &str = "cronjob-controller";
/// On each job: the time it was due.
const SCHEDULED_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// Added to every wait, so that the clock has surely passed the minute.
const AFTER_DUE: Duration = Duration::from_millis(100);

/// Starts the controller.
pub fn start(context: &Context) {
    let crons = context.informer::<CronJob>();
    let jobs = context.informer::<Job>();
    jobs.add_index(owner::INDEX, owner::index);
    let queue = Queue::default();
    let own = queue.clone();
    crons.on(move |event| {
        let delay = match event {
            Event::Modified { old, new } => delay_after_edit(&old.spec, new, Timestamp::now()),
            _ => None,
        };
        let key = Key::of(event.object().as_ref());
        match delay {
            Some(delay) => own.add_after(key, delay),
            None => own.add(key),
        }
    });
    triggers::on_slow_pass(&crons, &queue, |_| true);
    triggers::on_owned(&jobs, &queue, "CronJob");
    // A Job that the CronJob does not own can still be active, or have the name of the next one.
    triggers::on_change(&jobs, &queue, |event| {
        let job = Key::of(event.object().as_ref());
        let (cron, minute) = job.name.rsplit_once('-')?;
        minute
            .parse::<u64>()
            .is_ok()
            .then(|| Key::new(&job.namespace, cron))
    });
    let workers = context.config.concurrent.cron_job_syncs;
    let planned = Planned::default();
    context.run_planner(CronJobs { crons, jobs, planned }, queue, NAME, workers);
}

/// A changed schedule takes effect at its next time, so that the edit itself does not start a Job for a past one.
fn delay_after_edit(old: &CronJobSpec, cron: &CronJob, now: Timestamp) -> Option<Duration> {
    let new = &cron.spec;
    if (&old.schedule, &old.time_zone) == (&new.schedule, &new.time_zone) {
        return None;
    }
    let schedule = schedule::parse(&new.schedule, new.time_zone.as_deref()).ok()?;
    time_to_next(&Times::new(cron, cron.status.as_ref(), &schedule, now), now)
}

fn time_to_next(times: &Times, now: Timestamp) -> Option<Duration> {
    Some(times.after(now)?.duration_since(now).unsigned_abs() + AFTER_DUE)
}

struct CronJobs {
    crons: Informer<CronJob>,
    jobs: Informer<Job>,
    planned: Planned,
}

/// The schedule and time zone of each CronJob's last plan.
#[derive(Default)]
struct Planned(Mutex<HashMap<Key, (String, Option<String>)>>);

impl Planned {
    /// Whether to plan now. The slow pass must not be the first to see a new schedule, which waits for its next time.
    fn admits(&self, key: &Key, spec: &CronJobSpec, is_slow_pass: bool) -> bool {
        let (mut all, schedule) = (self.0.lock(), (spec.schedule.clone(), spec.time_zone.clone()));
        if is_slow_pass {
            return all.get(key) == Some(&schedule);
        }
        all.insert(key.clone(), schedule);
        true
    }
}

impl Planner for CronJobs {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plans(&self, key: &Key, now: Now, _: &[Failure]) -> Vec<Plan> {
        let Some(cron) = self.crons.get_key(key) else {
            self.planned.0.lock().remove(key);
            return Vec::new();
        };
        if !self
            .planned
            .admits(key, &cron.spec, keelson_controller::is_slow_pass())
        {
            return Vec::new();
        }
        let uid = cron.metadata.uid.as_deref().unwrap_or_default();
        let find = |name: &str| self.jobs.get(&key.namespace, name);
        let mut jobs = self.jobs.by_index(owner::INDEX, uid);
        jobs.extend(released_active_jobs(&cron, find));
        reconcile(&cron, &jobs, &|name| find(name).is_some(), now.wall)
    }
}

/// The active Jobs that the CronJob no longer owns. They still run, so they count for its concurrency policy.
fn released_active_jobs(cron: &CronJob, find: impl Fn(&str) -> Option<Arc<Job>>) -> Vec<Arc<Job>> {
    let active = cron
        .status
        .iter()
        .flat_map(|status| status.active.iter().flatten());
    let existing = active
        .filter_map(|listed| find(listed.name.as_deref()?).filter(|job| job.metadata.uid == listed.uid));
    let is_released =
        |job: &Job| owner::controller_of(&job.metadata).map(|owner| &owner.uid) != cron.metadata.uid.as_ref();
    existing
        .filter(|job| is_released(job) && finished(job).is_none())
        .collect()
}

/// `name_taken` tells whether a Job of that name exists, whoever owns it.
fn reconcile(
    cron: &CronJob,
    jobs: &[Arc<Job>],
    name_taken: &dyn Fn(&str) -> bool,
    now: Timestamp,
) -> Vec<Plan> {
    let mut history = Plan::of(beyond_history(cron, &cron.spec, jobs));
    let mut status = observed(cron, jobs, &mut history);
    let mut run = Plan::nothing();
    if cron.metadata.deletion_timestamp.is_none()
        && cron.spec.suspend != Some(true)
        && let Some(at) = due_time(cron, &status, &mut run, now)
        && !name_taken(&job_name(cron, at))
    {
        start_job(cron, &status, jobs, at, &mut run);
    }
    let with_status = |status| {
        packed::update_status(&CronJob {
            status: Some(status),
            ..cron.clone()
        })
    };
    if run.actions.iter().any(|action| action.verb == Verb::Delete) {
        // Replaced Jobs must not be reported as missing, and must stay active if their deletion fails.
        status.active = None;
        run.actions.push(with_status(status));
    } else if cron.status.as_ref().unwrap_or(&CronJobStatus::default()) != &status {
        run.status = Some(with_status(status));
    }
    vec![run, history]
}

fn name(job: &Job) -> &str {
    job.metadata.name.as_deref().unwrap_or_default()
}

/// Derives the status from the existing Jobs, and records events for changes.
fn observed(cron: &CronJob, jobs: &[Arc<Job>], plan: &mut Plan) -> CronJobStatus {
    let mut status = cron.status.clone().unwrap_or_default();
    let mut active = status.active.take().unwrap_or_default();
    let by_uid: HashMap<_, _> = jobs.iter().rev().map(|job| (&job.metadata.uid, job)).collect();
    let deleted: HashSet<String> = plan
        .actions
        .iter()
        .map(|action| action.target.name.clone())
        .collect();
    active.retain(|reference| {
        let job = by_uid.get(&reference.uid);
        match job.map(|job| (job, finished(job))) {
            None => {
                let name = reference.name.as_deref().unwrap_or_default();
                plan.note(Note::normal(
                    cron,
                    "MissingJob",
                    format!("Active job went missing: {name}"),
                ));
                false
            }
            // A Job beyond the history limit is reported by its deletion.
            Some((job, Some(_))) if deleted.contains(name(job)) => false,
            Some((job, Some(condition))) => {
                let (name, how) = (name(job), &condition.type_);
                let message = format!("Saw completed job: {name}, condition: {how}");
                plan.note(Note::normal(cron, "SawCompletedJob", message));
                false
            }
            Some((_, None)) => true,
        }
    });
    let listed: HashSet<_> = active.iter().map(|reference| reference.uid.clone()).collect();
    for job in jobs {
        let due = own_scheduled_time(cron, job);
        if finished(job).is_none() && !listed.contains(&job.metadata.uid) {
            if due.is_some() {
                active.push(reference(job));
            } else {
                let message = format!(
                    "Saw a job that the controller did not create or forgot: {}",
                    name(job)
                );
                plan.note(Note::warning(cron, "UnexpectedJob", message));
            }
        }
        let last = status.last_schedule_time.as_ref().map(|time| time.0);
        if let Some(due) = due.filter(|due| last.is_none_or(|last| last < *due)) {
            status.last_schedule_time = Some(Time(due));
        }
        let completed = job
            .status
            .as_ref()
            .and_then(|status| status.completion_time.clone());
        if completed > status.last_successful_time {
            status.last_successful_time = completed;
        }
    }
    status.active = Some(active).filter(|active| !active.is_empty());
    status
}

fn reference(job: &Job) -> ObjectReference {
    keelson_client::events::reference(job)
}

/// The time that the CronJob started this Job for, if it did.
fn own_scheduled_time(cron: &CronJob, job: &Job) -> Option<Timestamp> {
    let time = job
        .metadata
        .annotations
        .as_ref()?
        .get(SCHEDULED_AT)?
        .parse()
        .ok()?;
    (name(job) == job_name(cron, time)).then_some(time)
}

fn job_name(cron: &CronJob, due: Timestamp) -> String {
    let name = cron.metadata.name.as_deref().unwrap_or_default();
    format!("{name}-{}", due.as_second() / 60)
}

/// The time of the Job that is due. Requeues for the next one.
fn due_time(cron: &CronJob, status: &CronJobStatus, plan: &mut Plan, now: Timestamp) -> Option<Timestamp> {
    let spec = &cron.spec;
    // Only CronJobs from older clusters have such a prefix.
    if spec.schedule.contains("TZ") {
        let message = format!(
            "the schedule {:?} names a time zone, which is not supported: use spec.timeZone",
            spec.schedule
        );
        plan.note(Note::warning(cron, "UnsupportedSchedule", message));
    }
    let schedule = match schedule::parse(&spec.schedule, spec.time_zone.as_deref()) {
        Ok(schedule) => schedule,
        Err(CronError::TimeZone(zone)) => {
            let message = format!("invalid timeZone: {zone:?}: unknown time zone {zone}");
            plan.note(Note::warning(cron, "UnknownTimeZone", message));
            return None;
        }
        Err(why) => {
            let message = format!("unparseable schedule: {:?} : {why}", spec.schedule);
            plan.note(Note::warning(cron, "UnparseableSchedule", message));
            return None;
        }
    };
    let times = Times::new(cron, Some(status), &schedule, now);
    let Some(pause) = time_to_next(&times, now) else {
        let message = format!(
            "invalid schedule: {} : time difference between two schedules is less than 1 second",
            spec.schedule
        );
        plan.note(Note::warning(cron, "InvalidSchedule", message));
        return None;
    };
    plan.again_after(pause);
    let due = times.due(spec.starting_deadline_seconds, now)?;
    if let Some(missed) = due.too_many {
        let message = format!(
            "too many missed start times: {missed}. Set or decrease .spec.startingDeadlineSeconds or check clock skew"
        );
        plan.note(Note::warning(cron, "TooManyMissedTimes", message));
    }
    Some(due.at)
}

/// Starts the Job for the time `at`, as the concurrency policy allows.
fn start_job(cron: &CronJob, status: &CronJobStatus, jobs: &[Arc<Job>], at: Timestamp, plan: &mut Plan) {
    let spec = &cron.spec;
    let active = status.active.as_deref().unwrap_or_default();
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if !active.is_empty() => {
            let message =
                "Not starting job because prior execution is running and concurrency policy is Forbid";
            return plan.note(Note::normal(cron, "JobAlreadyActive", message));
        }
        Some("Replace") => {
            let uids: HashSet<_> = active.iter().map(|reference| &reference.uid).collect();
            let replaced = jobs.iter().filter(|job| uids.contains(&job.metadata.uid));
            plan.actions.extend(replaced.map(|job| deleted(cron, job)));
        }
        _ => {}
    }
    plan.actions.push(
        packed::create(&job(cron, spec, at))
            // The Job exists already, and the cache will show it soon.
            .tolerating(&[409])
            .on_success(Note::normal(cron, "SuccessfulCreate", "Created job {name}"))
            .on_failure(Note::warning(cron, "FailedCreate", "Error creating job: {error}")),
    );
}

fn job(cron: &CronJob, spec: &CronJobSpec, due: Timestamp) -> Job {
    let template = spec.job_template.metadata.clone().unwrap_or_default();
    let zone = spec
        .time_zone
        .as_deref()
        .and_then(|name| TimeZone::get(name).ok());
    let local = due.to_zoned(zone.unwrap_or_else(TimeZone::system));
    let text = match local.offset().seconds() {
        0 => due.to_string(),
        _ => local.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string(),
    };
    let mut annotations = template.annotations.unwrap_or_default();
    annotations.insert(SCHEDULED_AT.to_owned(), text);
    Job {
        metadata: ObjectMeta {
            name: Some(job_name(cron, due)),
            namespace: cron.metadata.namespace.clone(),
            labels: template.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![owner::reference(cron)]),
            ..ObjectMeta::default()
        },
        spec: spec.job_template.spec.clone(),
        status: None,
    }
}

fn deleted(cron: &CronJob, job: &Job) -> Action {
    Action::delete(job)
        .option("propagationPolicy", json!("Background"))
        .on_success(Note::normal(
            cron,
            "SuccessfulDelete",
            format!("Deleted job {}", name(job)),
        ))
        .on_failure(Note::warning(cron, "FailedDelete", "Deleted job: {error}"))
}

/// Deletions of finished jobs beyond the limits of each kind, the oldest first.
fn beyond_history(cron: &CronJob, spec: &CronJobSpec, jobs: &[Arc<Job>]) -> Vec<Action> {
    // Until the status has the latest scheduled time, only its Job keeps that time from running again.
    let stored = cron
        .status
        .as_ref()
        .and_then(|status| status.last_schedule_time.as_ref());
    let latest = jobs.iter().filter_map(|job| own_scheduled_time(cron, job)).max();
    let is_needed = |job: &Job| latest > stored.map(|time| time.0) && own_scheduled_time(cron, job) == latest;
    let mut actions = Vec::new();
    let limits = [
        ("Complete", spec.successful_jobs_history_limit),
        ("Failed", spec.failed_jobs_history_limit),
    ];
    for (how, limit) in limits {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else {
            continue;
        };
        let ended = |job: &&Arc<Job>| {
            job.metadata.deletion_timestamp.is_none() && finished(job).is_some_and(|c| c.type_ == how)
        };
        let mut over: Vec<&Arc<Job>> = jobs.iter().filter(ended).collect();
        let began = |job: &Job| job.status.as_ref().and_then(|status| status.start_time.clone());
        over.sort_by_key(|job| (began(job), job.metadata.name.clone()));
        let surplus = over.len().saturating_sub(limit);
        let unneeded = over.into_iter().take(surplus).filter(|job| !is_needed(job));
        actions.extend(unneeded.map(|job| deleted(cron, job)));
    }
    actions
}

#[cfg(test)]
mod tests;
