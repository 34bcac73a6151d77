//! Jobs and CronJobs.

use std::sync::LazyLock;

use serde_json::{Value, json};

use super::Script;
use super::objects::{all_ready, delete_workload, finish_deletions, one_pod, patch_spec, template};
use super::random::Random;
use crate::case::{Operation, PodAction, PodState, Selection};

pub fn job(script: &mut Script) {
    let random = &mut script.random;
    let mut spec = job_spec(random);
    spec["completions"] = random.one_of(json!([null, 1, 2, 3, 4]));
    if random.chance(25) {
        spec["template"]["spec"]["restartPolicy"] = "OnFailure".into();
    } else if random.chance(50) {
        spec["podFailurePolicy"] = failure_policy(random, "FailJob");
        spec["podReplacementPolicy"] = Value::Null;
    }
    run(script, spec, &[0, 1, 2, 3]);
}

pub fn indexed_job(script: &mut Script) {
    let random = &mut script.random;
    let mut spec = job_spec(random);
    spec["completionMode"] = "Indexed".into();
    spec["completions"] = random.between(3, 5).into();
    let per_index = random.chance(55);
    if per_index {
        spec["backoffLimitPerIndex"] = random.between(0, 1).into();
        spec["maxFailedIndexes"] = random.one_of(json!([null, 0, 1, 2]));
        spec["backoffLimit"] = random.one_of(json!([null, null, 3]));
    }
    if random.chance(45) {
        spec["podFailurePolicy"] = failure_policy(random, if per_index { "FailIndex" } else { "FailJob" });
        spec["podReplacementPolicy"] = Value::Null;
    }
    let rules = random.one_of(json!([
        [{"succeededCount": 2}],
        [{"succeededIndexes": "0"}],
        [{"succeededIndexes": "0-2", "succeededCount": 1}],
        [{"succeededIndexes": "0,2"}, {"succeededIndexes": "1"}],
    ]));
    spec["successPolicy"] = random.maybe(40, json!({"rules": rules}));
    // Among equal pods of different indexes, upstream deletes by the second of their creation.
    run(script, spec, &[0, 3]);
}

fn job_spec(random: &mut Random) -> Value {
    let mut template = template(random);
    template["spec"]["restartPolicy"] = "Never".into();
    template["spec"]["terminationGracePeriodSeconds"] = 30.into();
    json!({
        "template": template,
        "parallelism": random.between(1, 3),
        "backoffLimit": random.pick(&[0, 1, 2, 6]),
        "suspend": random.chance(10),
        "podReplacementPolicy": random.one_of(json!([null, "Failed", "TerminatingOrFailed"])),
        "activeDeadlineSeconds": random.maybe(20, json!(86_400)),
        "ttlSecondsAfterFinished": random.one_of(json!([null, null, null, null, 86_400, 0])),
    })
}

/// No fatal rule matches 137, the code of a deleted pod. Upstream applies such a rule even to the pods that it deleted
/// itself, but only if it syncs in the moment between their last status and their removal.
fn failure_policy(random: &mut Random, fatal: &str) -> Value {
    let codes = |operator: &str, code: i64| json!({"operator": operator, "values": [code]});
    let disrupted = json!([{"type": "DisruptionTarget", "status": "True"}]);
    json!({"rules": random.one_of(json!([
        [{"action": fatal, "onExitCodes": codes("In", 42)}],
        [{"action": "Ignore", "onPodConditions": disrupted},
            {"action": fatal, "onExitCodes": {"operator": "NotIn", "values": [1, 137]}}],
        [{"action": "Count", "onExitCodes": codes("In", 42)}, {"action": "Ignore", "onExitCodes": codes("NotIn", 42)}],
        [{"action": "FailJob", "onPodConditions": disrupted}],
        [{"action": fatal, "onExitCodes": {"containerName": "main", "operator": "In", "values": [1, 42]}}], ]))})
}

fn run(script: &mut Script, spec: Value, parallelisms: &[i64]) {
    let mut suspended = spec["suspend"] == true;
    let mut parallelism = spec["parallelism"].as_i64().unwrap_or(1);
    script.step(vec![Operation::create(
        "Job",
        json!({"metadata": {"name": "web"}, "spec": spec}),
    )]);
    script.fill(2, |random| match random.below(20) {
        0..=5 if suspended => {
            suspended = false;
            patch_spec("Job", json!({"suspend": false}))
        }
        0..=3 => one_pod(
            random,
            PodState::Active,
            PodAction::Exit {
                code: 0,
                disrupted: false,
            },
        ),
        4..=8 => {
            let exit = PodAction::Exit {
                code: random.pick(&[1, 1, 42]),
                disrupted: random.chance(25),
            };
            one_pod(random, PodState::Active, exit)
        }
        9..=10 => all_ready(),
        11 => one_pod(random, PodState::Active, PodAction::Unready { restarts: 1 }),
        12..=13 => {
            // The old time of the Ready condition keeps the deletion from starting a backoff.
            let pod = Selection::One(PodState::Active, random.below(12));
            vec![
                Operation::Pods(pod.clone(), PodAction::Unready { restarts: 0 }),
                Operation::Pods(pod, PodAction::Delete),
            ]
        }
        14..=16 => one_pod(random, PodState::Terminating, PodAction::FinishDeletion),
        17 => {
            parallelism = random.pick(parallelisms);
            patch_spec("Job", json!({"parallelism": parallelism}))
        }
        _ => {
            suspended = !suspended;
            patch_spec("Job", json!({"suspend": suspended}))
        }
    });
    let random = &mut script.random;
    let last = match random.below(4) {
        0 => delete_workload("Job", random),
        1 => patch_spec("Job", json!({"activeDeadlineSeconds": 1})),
        // While a replacement waits for its backoff, upstream counts none of the other pods as active.
        2 if parallelism == 1 => one_pod(random, PodState::Active, PodAction::RecentlyFailed),
        _ => one_pod(
            random,
            PodState::Active,
            PodAction::Exit {
                code: 0,
                disrupted: false,
            },
        ),
    };
    script.step(last);
    script.step(finish_deletions());
}

/// A schedule for 1 January or 1 July, whichever is further away, so that it never fires during a run.
fn yearly(hour: u32) -> String {
    static MONTH: LazyLock<u32> = LazyLock::new(|| match jiff::Zoned::now().month() {
        4..=9 => 1,
        _ => 7,
    });
    format!("0 {hour} 1 {} *", *MONTH)
}

/// Schedules fire once a year. Moving `lastScheduleTime` into the past makes the latest occurrence due.
pub fn cron_job(script: &mut Script) {
    const KIND: &str = "CronJob";
    let random = &mut script.random;
    let mut template = template(random);
    template["spec"]["restartPolicy"] = "Never".into();
    template["spec"]["terminationGracePeriodSeconds"] = 30.into();
    let spec = json!({
        "schedule": yearly(0),
        "timeZone": random.one_of(json!([null, "Etc/UTC", "Asia/Tokyo", "America/New_York"])),
        "concurrencyPolicy": random.pick(&["Allow", "Forbid", "Replace"]),
        "startingDeadlineSeconds": random.one_of(json!([null, null, null, 400 * 86_400, 10])),
        "successfulJobsHistoryLimit": random.one_of(json!([null, 0, 1])),
        "failedJobsHistoryLimit": random.one_of(json!([null, 0, 2])),
        "jobTemplate": {
            "metadata": {"labels": {"tier": "batch"}, "annotations": random.maybe(50, json!({"team": "a"}))},
            "spec": {"backoffLimit": 0, "template": template},
        },
    });
    script.step(vec![Operation::create(
        KIND,
        json!({"metadata": {"name": "web"}, "spec": spec}),
    )]);
    let mut hour = 0;
    let rewind = json!({"status": {"lastScheduleTime": "2020-06-01T00:00:00Z"}});
    script.step(vec![Operation::patch(KIND, "web/status", rewind)]);
    script.fill(2, |random| match random.below(10) {
        // A later hour of the same day is due at the next sync, which the annotation causes.
        0..=3 => {
            hour += 1;
            let touch = json!({"metadata": {"annotations": {"hour": hour.to_string()}}});
            let mut operations = patch_spec(KIND, json!({"schedule": yearly(hour)}));
            operations.push(Operation::patch(KIND, "web", touch));
            operations
        }
        4 => patch_spec(KIND, json!({"suspend": random.chance(50)})),
        5 => finish_deletions(),
        _ => {
            let exit = PodAction::Exit {
                code: random.pick(&[0, 0, 1]),
                disrupted: false,
            };
            one_pod(random, PodState::Active, exit)
        }
    });
    script.step(patch_spec(KIND, json!({"schedule": yearly(23)})));
    let delete = delete_workload(KIND, &mut script.random);
    script.step(delete);
}
