//! Job creation and history limits.

use super::*;
use k8s_openapi::api::batch::v1::{JobCondition, JobStatus, JobTemplateSpec};

use crate::testing::{accepted, merged};

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn cron(policy: &str) -> CronJob {
    CronJob {
        metadata: ObjectMeta {
            name: Some("tick".into()),
            namespace: Some("ns".into()),
            uid: Some("c".into()),
            creation_timestamp: Some(Time(at("2026-01-01T00:00:30Z"))),
            ..ObjectMeta::default()
        },
        spec: CronJobSpec {
            schedule: "* * * * *".into(),
            time_zone: Some("UTC".into()),
            concurrency_policy: Some(policy.into()),
            successful_jobs_history_limit: Some(1),
            failed_jobs_history_limit: Some(1),
            job_template: JobTemplateSpec::default(),
            ..CronJobSpec::default()
        },
        status: None,
    }
}

fn job_at(cron: &CronJob, due: &str, ended: Option<&str>) -> Arc<Job> {
    let mut job = job(cron, &cron.spec, at(due));
    job.metadata.uid = Some(format!("uid-{due}"));
    let condition = |how: &str| JobCondition {
        type_: how.into(),
        status: "True".into(),
        ..JobCondition::default()
    };
    job.status = Some(JobStatus {
        conditions: ended.map(|how| vec![condition(how)]),
        start_time: Some(Time(at(due))),
        completion_time: ended.filter(|how| *how == "Complete").map(|_| Time(at(due))),
        ..JobStatus::default()
    });
    Arc::new(job)
}

fn decide(cron: &CronJob, jobs: &[Arc<Job>], now: Timestamp) -> Plan {
    merged(reconcile(
        cron,
        jobs,
        &|taken| jobs.iter().any(|job| name(job) == taken),
        now,
    ))
}

fn reasons(plan: &Plan) -> Vec<&str> {
    plan.report.notes.iter().map(|note| note.reason).collect()
}

#[test]
fn creates_a_job_named_after_its_scheduled_minute() {
    let cron = cron("Allow");
    let early = decide(&cron, &[], at("2026-01-01T00:00:50Z"));
    assert!(early.actions.is_empty());
    assert_eq!(early.retry_after, Some(Duration::from_millis(10_100)));
    let plan = decide(&cron, &[], at("2026-01-01T00:01:00.1Z"));
    let [action] = &plan.actions[..] else {
        panic!("{plan:?}")
    };
    let minutes = at("2026-01-01T00:01:00Z").as_second() / 60;
    assert_eq!(
        (action.verb, action.target.name.clone()),
        (Verb::Create, format!("tick-{minutes}"))
    );
    let annotations = &action.body["metadata"]["annotations"];
    assert_eq!(annotations[SCHEDULED_AT], "2026-01-01T00:01:00Z");
}

#[test]
fn the_status_follows_the_jobs() {
    let mut cron = cron("Allow");
    let running = job_at(&cron, "2026-01-01T00:01:00Z", None);
    let now = at("2026-01-01T00:01:20Z");
    let plan = decide(&cron, std::slice::from_ref(&running), now);
    assert!(plan.actions.is_empty(), "{plan:?}");
    let status = &plan.status.as_ref().unwrap().body["status"];
    assert_eq!(status["lastScheduleTime"], "2026-01-01T00:01:00Z");
    assert_eq!(status["active"][0]["uid"], "uid-2026-01-01T00:01:00Z");
    cron.status = Some(serde_json::from_value(status.clone()).unwrap());
    assert_eq!(decide(&cron, std::slice::from_ref(&running), now).status, None);
    let done = job_at(&cron, "2026-01-01T00:01:00Z", Some("Complete"));
    let plan = decide(&cron, &[done], now);
    assert_eq!(reasons(&plan), ["SawCompletedJob"]);
    let status = &plan.status.as_ref().unwrap().body["status"];
    assert_eq!(status["lastSuccessfulTime"], "2026-01-01T00:01:00Z");
    assert_eq!(reasons(&decide(&cron, &[], now)), ["MissingJob"]);
    let mut stranger = Job::clone(&running);
    stranger.metadata.name = Some("other".into());
    stranger.metadata.uid = Some("other".into());
    let plan = decide(&cron, &[running, Arc::new(stranger)], now);
    assert_eq!(reasons(&plan), ["UnexpectedJob"]);
}

#[test]
fn applies_the_concurrency_policy() {
    let now = at("2026-01-01T00:02:00.2Z");
    let table = [
        ("Allow", vec![Verb::Create], vec![]),
        ("Forbid", vec![], vec!["JobAlreadyActive"]),
        ("Replace", vec![Verb::Delete, Verb::Create, Verb::Update], vec![]),
    ];
    for (policy, verbs, events) in table {
        let cron = cron(policy);
        let plan = decide(&cron, &[job_at(&cron, "2026-01-01T00:01:00Z", None)], now);
        let found: Vec<Verb> = plan.actions.iter().map(|action| action.verb).collect();
        assert_eq!((found, reasons(&plan)), (verbs, events), "{policy}");
    }
}

#[test]
fn suspended_late_or_invalid_schedule_starts_no_job() {
    let now = at("2026-01-01T00:02:30Z");
    let mut late = cron("Allow");
    late.spec.starting_deadline_seconds = Some(10);
    assert!(decide(&late, &[], now).actions.is_empty());
    let mut suspended = cron("Allow");
    suspended.spec.suspend = Some(true);
    assert_eq!(decide(&suspended, &[], now), Plan::nothing());
    let mut wrong = cron("Allow");
    wrong.spec.schedule = "now".into();
    assert_eq!(reasons(&decide(&wrong, &[], now)), ["UnparseableSchedule"]);
}

#[test]
fn deletes_the_oldest_finished_jobs() {
    let cron = cron("Allow");
    let jobs = [
        job_at(&cron, "2026-01-01T00:03:00Z", Some("Complete")),
        job_at(&cron, "2026-01-01T00:01:00Z", Some("Complete")),
        job_at(&cron, "2026-01-01T00:02:00Z", Some("Failed")),
    ];
    let actions = beyond_history(&cron, &cron.spec, &jobs);
    let uids: Vec<&str> = actions.iter().map(|action| action.uid.as_str()).collect();
    assert_eq!(uids, ["uid-2026-01-01T00:01:00Z"]);
}

#[test]
fn schedule_that_never_matches_is_reported() {
    let cron = serde_json::from_value(json!({"spec": {"schedule": "59 23 31 2 *"}})).unwrap();
    assert_eq!(
        decide(&cron, &[], Timestamp::UNIX_EPOCH).report.notes[0].reason,
        "InvalidSchedule"
    );
}

#[test]
fn edited_schedule_waits_for_its_next_time() {
    let (old, now) = (cron("Allow").spec, at("2026-01-01T00:30:00Z"));
    let delay = |schedule: &str| {
        let mut new = cron("Allow");
        (new.spec.schedule, new.spec.suspend) = (schedule.into(), Some(true));
        delay_after_edit(&old, &new, now).map(|delay| delay.as_secs())
    };
    assert_eq!(
        [&old.schedule, "10 * * * *", "invalid"].map(delay),
        [None, Some(2400), None]
    );
}

#[test]
fn job_beyond_the_history_limit_is_only_deleted() {
    let mut cron = cron("Allow");
    let done = job_at(&cron, "2026-01-01T00:01:00Z", Some("Complete"));
    cron.spec.successful_jobs_history_limit = Some(0);
    cron.status = Some(CronJobStatus {
        active: Some(vec![reference(&done)]),
        last_schedule_time: Some(Time(at("2026-01-01T00:01:00Z"))),
        ..CronJobStatus::default()
    });
    let plan = decide(&cron, &[done], at("2026-01-01T00:01:30Z"));
    assert_eq!((plan.actions[0].verb, reasons(&plan)), (Verb::Delete, vec![]));
}

#[test]
fn replaced_job_leaves_the_active_list_only_with_its_deletion() {
    let cron = cron("Replace");
    let jobs = [job_at(&cron, "2026-01-01T00:01:00Z", None)];
    let plans = |_: &[Failure]| reconcile(&cron, &jobs, &|_| false, at("2026-01-01T00:02:01Z"));
    let status = accepted(plans, |_| false).actions.pop().unwrap().body["status"].take();
    assert_eq!(status, json!({"lastScheduleTime": "2026-01-01T00:01:00Z"}));
    assert_eq!(accepted(plans, |action| action.verb == Verb::Delete).actions, []);
}

#[test]
fn runs_although_an_old_job_cannot_be_deleted() {
    let mut cron = last_run("* * * * *", "2026-01-01T00:01:00Z");
    cron.spec.successful_jobs_history_limit = Some(0);
    let jobs = [job_at(&cron, "2026-01-01T00:01:00Z", Some("Complete"))];
    let plans = |_: &[Failure]| reconcile(&cron, &jobs, &|_| false, at("2026-01-01T00:02:01Z"));
    let plan = accepted(plans, |action| action.verb == Verb::Delete);
    assert_eq!(scheduled_times(&plan), ["2026-01-01T00:02:00Z"]);
}

#[test]
fn a_released_job_stays_active_until_it_finishes() {
    let mut cron = cron("Forbid");
    for (ended, is_released, expected) in [(None, true, 1), (None, false, 0), (Some("Complete"), true, 0)] {
        let mut job = Job::clone(&job_at(&cron, "2026-01-01T00:01:00Z", ended));
        job.metadata.owner_references.take_if(|_| is_released);
        cron.status.get_or_insert_default().active = Some(vec![reference(&job)]);
        assert_eq!(
            released_active_jobs(&cron, |_| Some(Arc::new(job.clone()))).len(),
            expected
        );
    }
}

fn last_run(schedule: &str, time: &str) -> CronJob {
    let mut cron = cron("Allow");
    cron.spec.schedule = schedule.into();
    cron.status.get_or_insert_default().last_schedule_time = Some(Time(at(time)));
    cron
}

fn scheduled_times(plan: &Plan) -> Vec<&str> {
    let bodies = plan.actions.iter().map(|action| &action.body);
    bodies
        .filter_map(|body| body["metadata"]["annotations"][SCHEDULED_AT].as_str())
        .collect()
}

#[test]
fn interval_counts_from_the_last_scheduled_time() {
    let cron = last_run("@every 1h", "2026-01-01T01:00:00Z");
    for now in ["2026-01-01T01:40:00Z", "2026-01-01T05:40:00Z"] {
        let plan = decide(&cron, &[], at(now));
        assert_eq!(plan.retry_after, Some(Duration::from_secs(1200) + AFTER_DUE));
    }
}

#[test]
fn interval_runs_with_a_shorter_starting_deadline() {
    let mut cron = last_run("@every 1h", "2026-01-01T01:00:00Z");
    cron.spec.starting_deadline_seconds = Some(60);
    let plan = decide(&cron, &[], at("2026-01-01T03:00:30Z"));
    assert_eq!(scheduled_times(&plan), ["2026-01-01T03:00:00Z"]);
    assert!(decide(&cron, &[], at("2026-01-01T03:01:30Z")).actions.is_empty());
}

#[test]
fn resuming_starts_only_the_latest_missed_job() {
    for (schedule, last, latest) in [
        ("* 2-10 * * *", "2026-01-01T05:00:00Z", "2026-01-15T10:59:00Z"),
        ("* * 1 * *", "1971-01-01T00:00:00Z", "2026-01-01T23:59:00Z"),
        ("0,1 0 1 1 *", "2019-12-31T00:00:00Z", "2026-01-01T00:01:00Z"),
    ] {
        let plan = decide(&last_run(schedule, last), &[], at("2026-01-15T20:00:00Z"));
        assert_eq!(scheduled_times(&plan), [latest], "{schedule}");
    }
}

#[test]
fn job_is_not_replaced_by_one_with_its_own_name() {
    let mut cron = last_run("@every 10s", "2026-01-01T00:01:00Z");
    cron.spec.concurrency_policy = Some("Replace".into());
    let running = job_at(&cron, "2026-01-01T00:01:00Z", None);
    assert_eq!(decide(&cron, &[running], at("2026-01-01T00:01:11Z")).actions, []);
}

#[test]
fn finished_job_stays_until_its_scheduled_time_is_stored() {
    let mut cron = cron("Allow");
    cron.spec.successful_jobs_history_limit = Some(0);
    let done = job_at(&cron, "2026-01-01T00:01:00Z", Some("Complete"));
    assert_eq!(decide(&cron, &[done], at("2026-01-01T00:01:30Z")).actions, []);
}

#[test]
fn slow_pass_skips_a_schedule_that_no_other_plan_has_seen() {
    let (planned, key) = (Planned::default(), Key::new("n", "a"));
    let admits = |schedule: &str, is_slow_pass| {
        let spec = CronJobSpec {
            schedule: schedule.to_owned(),
            ..CronJobSpec::default()
        };
        planned.admits(&key, &spec, is_slow_pass)
    };
    assert!(admits("@daily", false) && admits("@daily", true));
    assert!(!admits("@hourly", true) && !admits("@hourly", true));
    assert!(admits("@hourly", false) && admits("@hourly", true));
}

#[test]
fn time_zone_in_the_schedule_works_with_a_warning() {
    let mut cron = cron("Allow");
    (cron.spec.schedule, cron.spec.time_zone) = ("CRON_TZ=UTC * * * * *".into(), None);
    let plan = decide(&cron, &[], at("2026-01-01T00:01:01Z"));
    assert_eq!(
        (reasons(&plan), plan.actions.len()),
        (vec!["UnsupportedSchedule"], 1)
    );
}
