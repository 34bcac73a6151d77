//! Drives Jobs through their plans.

mod faults;

use super::pod::{FAILURE_COUNT, INDEX};
use super::*;
use crate::testing::{at, cached, merged, object};
use k8s_openapi::api::batch::v1::{JobSpec, JobStatus};
use k8s_openapi::api::core::v1::{Pod, PodStatus, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use keelson_controller::Verb;
use serde_json::Value;

fn job(completions: i32, parallelism: i32, mode: &str) -> Job {
    Job {
        metadata: ObjectMeta {
            name: Some("j".into()),
            ..ObjectMeta::default()
        },
        spec: Some(JobSpec {
            completions: Some(completions),
            parallelism: Some(parallelism),
            completion_mode: Some(mode.into()),
            backoff_limit: Some(1),
            template: PodTemplateSpec::default(),
            ..JobSpec::default()
        }),
        status: None,
    }
}

fn pod(uid: &str, phase: &str, tracked: bool, index: Option<i32>) -> Arc<CachedPod> {
    cached(Pod {
        metadata: ObjectMeta {
            name: Some(uid.into()),
            uid: Some(uid.into()),
            finalizers: tracked.then(|| vec![TRACKING.to_owned()]),
            annotations: index.map(|i| [(INDEX.to_owned(), i.to_string())].into()),
            ..ObjectMeta::default()
        },
        status: Some(PodStatus {
            phase: Some(phase.into()),
            ..PodStatus::default()
        }),
        spec: None,
    })
}

fn decide(job: &Job, pods: &[Arc<CachedPod>], now_s: i64) -> Plan {
    merged(reconcile(
        job,
        pods,
        &mut Backoff::default(),
        Refusals::default(),
        at(now_s),
    ))
}

/// Plans until the status settles for these pods; the last plan's actions.
fn settle(job: &mut Job, pods: &[Arc<CachedPod>]) -> Vec<Action> {
    for _ in 0..5 {
        let plan = decide(job, pods, 1000);
        match plan.status {
            Some(status) => job.status = Some(serde_json::from_value(status.body["status"].clone()).unwrap()),
            None => return plan.actions,
        }
    }
    panic!("the status does not settle");
}

fn count(actions: &[Action], verb: Verb) -> usize {
    actions.iter().filter(|a| a.verb == verb).count()
}

#[test]
fn each_pod_counts_once() {
    let mut job = job(2, 1, "NonIndexed");
    assert_eq!(count(&settle(&mut job, &[]), Verb::Create), 1);
    let actions = settle(&mut job, &[pod("a", "Succeeded", true, None)]);
    assert_eq!(
        count(&actions, Verb::StrategicPatch),
        1,
        "listed, so its finalizer goes"
    );
    assert_eq!(job.status.as_ref().unwrap().succeeded, None);
    let actions = settle(&mut job, &[pod("a", "Succeeded", false, None)]);
    assert_eq!(
        (
            job.status.as_ref().unwrap().succeeded,
            count(&actions, Verb::Create)
        ),
        (Some(1), 1)
    );
    settle(
        &mut job,
        &[
            pod("a", "Succeeded", false, None),
            pod("b", "Succeeded", true, None),
        ],
    );
    assert!(
        progress::finished(&job).is_none(),
        "not before the last one is counted"
    );
    settle(
        &mut job,
        &[
            pod("a", "Succeeded", false, None),
            pod("b", "Succeeded", false, None),
        ],
    );
    assert_eq!(progress::finished(&job).unwrap().type_, "Complete");
    assert_eq!(job.status.unwrap().succeeded, Some(2));
}

#[test]
fn too_many_failures_end_the_job() {
    let mut job = job(3, 2, "NonIndexed");
    let pods = [
        pod("a", "Failed", false, None),
        pod("b", "Failed", true, None),
        pod("c", "Running", true, None),
    ];
    job.status = Some(JobStatus {
        failed: Some(1),
        ..JobStatus::default()
    });
    let actions = settle(&mut job, &pods);
    assert_eq!(count(&actions, Verb::Delete), 1, "the running one is ended");
    settle(&mut job, &[pod("b", "Failed", false, None)]);
    let failed = progress::finished(&job).unwrap();
    assert_eq!(
        (failed.type_.as_str(), failed.reason.as_deref()),
        ("Failed", Some("BackoffLimitExceeded"))
    );
}

#[test]
fn indexes_are_filled_lowest_first() {
    let mut job = job(4, 2, "Indexed");
    let pods = [
        pod("a", "Succeeded", true, Some(0)),
        pod("b", "Running", true, Some(1)),
    ];
    let actions = settle(&mut job, &pods);
    let created = actions.iter().find(|a| a.verb == Verb::Create).unwrap();
    assert_eq!(created.body["metadata"]["annotations"][INDEX], "2");
    assert_eq!(created.body["metadata"]["generateName"], "j-2-");
    assert_eq!(job.status.unwrap().completed_indexes.as_deref(), Some("0"));
}

#[test]
fn a_suspended_job_has_no_pods() {
    let mut job = job(2, 2, "NonIndexed");
    job.spec.as_mut().unwrap().suspend = Some(true);
    let actions = settle(&mut job, &[pod("a", "Running", true, None)]);
    assert_eq!(
        (count(&actions, Verb::Delete), count(&actions, Verb::Create)),
        (1, 0)
    );
    assert_eq!(job.status.unwrap().conditions.unwrap()[0].type_, "Suspended");
}

#[test]
fn suspension_resets_the_start_time() {
    let mut job = job(2, 2, "NonIndexed");
    job.spec.as_mut().unwrap().active_deadline_seconds = Some(10);
    let start = Some(Time(Timestamp::from_second(1).unwrap()));
    job.status = Some(JobStatus {
        start_time: start,
        ..JobStatus::default()
    });
    job.spec.as_mut().unwrap().suspend = Some(true);
    settle(&mut job, &[]);
    assert_eq!(job.status.as_ref().unwrap().start_time, None);
    job.spec.as_mut().unwrap().suspend = Some(false);
    settle(&mut job, &[]);
    assert!(
        progress::finished(&job).is_none(),
        "the time before does not count"
    );
    let resumed = Some(Time(Timestamp::from_second(1000).unwrap()));
    assert_eq!(job.status.unwrap().start_time, resumed);
}

#[test]
fn job_can_complete_while_suspended() {
    let mut job = job(1, 1, "NonIndexed");
    settle(&mut job, &[pod("a", "Running", true, None)]);
    job.spec.as_mut().unwrap().suspend = Some(true);
    settle(&mut job, &[pod("a", "Succeeded", true, None)]);
    settle(&mut job, &[pod("a", "Succeeded", false, None)]);
    let status = job.status.clone().unwrap();
    assert_eq!(progress::finished(&job).unwrap().type_, "Complete");
    assert!(status.start_time.is_some());
}

#[test]
fn suspending_a_work_queue_with_a_success_completes_it() {
    let mut job = job(1, 2, "NonIndexed");
    job.spec.as_mut().unwrap().completions = None;
    settle(
        &mut job,
        &[pod("a", "Succeeded", true, None), pod("b", "Running", true, None)],
    );
    job.spec.as_mut().unwrap().suspend = Some(true);
    let actions = settle(
        &mut job,
        &[
            pod("a", "Succeeded", false, None),
            pod("b", "Running", true, None),
        ],
    );
    assert_eq!(count(&actions, Verb::Delete), 1);
    settle(&mut job, &[pod("a", "Succeeded", false, None)]);
    let conditions = job.status.unwrap().conditions.unwrap();
    let types: Vec<_> = conditions.iter().map(|condition| &condition.type_).collect();
    assert_eq!(types, ["SuccessCriteriaMet", "Complete"]);
}

#[test]
fn shrinking_drops_indexes_out_of_range() {
    let mut job = job(2, 2, "Indexed");
    job.status = Some(JobStatus {
        completed_indexes: Some("0,2-3".into()),
        succeeded: Some(3),
        ..JobStatus::default()
    });
    settle(&mut job, &[pod("b", "Running", true, Some(1))]);
    let status = job.status.unwrap();
    assert_eq!(
        (status.completed_indexes.as_deref(), status.succeeded),
        (Some("0"), Some(1))
    );
}

/// Applies plans to a Job and its pods. A pod ends one step after its creation with the code that `exit` returns for its
/// index and attempt, or keeps running. Every third status write fails.
struct Simulation {
    job: Job,
    pods: Vec<Pod>,
    created: Vec<Pod>,
}

impl Simulation {
    fn new(spec: Value) -> Self {
        let job = json!({"metadata": {"name": "j", "namespace": "ns"}, "spec": spec});
        Self {
            job: serde_json::from_value(job).unwrap(),
            pods: Vec::new(),
            created: Vec::new(),
        }
    }

    fn run(&mut self, exit: fn(i32, usize) -> Option<i32>) -> Value {
        for step in 0..100 {
            let pods: Vec<_> = self.pods.iter().cloned().map(cached).collect();
            let plan = decide(&self.job, &pods, 1000 + step);
            self.end_pods(exit);
            plan.actions.iter().for_each(|action| self.apply(action));
            if let Some(status) = plan.status.filter(|_| step % 3 != 2) {
                self.job = serde_json::from_value(status.body).unwrap();
            }
        }
        json!(self.job.status)
    }

    fn end_pods(&mut self, exit: fn(i32, usize) -> Option<i32>) {
        let index_of =
            |pod: &Pod| pod::index_of(self.job.spec.as_ref().unwrap(), &cached(pod.clone())).unwrap_or(0);
        self.pods.retain(|pod| {
            pod.status.is_none()
                || pod.metadata.deletion_timestamp.is_none()
                || pod::is_tracked(&cached(pod.clone()))
        });
        for pod in self.pods.iter_mut().filter(|pod| pod.status.is_none()) {
            let attempt = self
                .created
                .iter()
                .filter(|other| index_of(other) == index_of(pod))
                .count();
            let killed = pod.metadata.deletion_timestamp.as_ref().map(|_| 137);
            if let Some(code) = killed.or(exit(index_of(pod), attempt)) {
                let container = json!({"name": "c", "state": {"terminated": {"exitCode": code}}});
                let phase = if code == 0 { "Succeeded" } else { "Failed" };
                pod.status =
                    serde_json::from_value(json!({"phase": phase, "containerStatuses": [container]}))
                        .unwrap();
            }
        }
    }

    fn apply(&mut self, action: &Action) {
        if action.verb == Verb::Create {
            let mut pod: Pod = serde_json::from_value(action.body.clone()).unwrap();
            pod.metadata.uid = Some(format!("p{}", self.created.len()));
            pod.metadata.name = pod.metadata.uid.clone();
            self.created.push(pod.clone());
            return self.pods.push(pod);
        }
        let pod = self
            .pods
            .iter_mut()
            .find(|pod| pod.metadata.uid.as_ref() == Some(&action.uid))
            .unwrap();
        match action.verb {
            Verb::Delete => pod.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH)),
            _ => pod.metadata.finalizers = None,
        }
    }
}

fn indexed(completions: i32, parallelism: i32, mut spec: Value) -> Simulation {
    spec["completionMode"] = "Indexed".into();
    spec["completions"] = completions.into();
    spec["parallelism"] = parallelism.into();
    Simulation::new(spec)
}

fn on_exit_42(action: &str) -> Value {
    json!({"rules": [{"action": action, "onExitCodes": {"operator": "In", "values": [42]}}]})
}

/// The final reason, completed indexes, failed indexes and failed pods.
fn summary(status: &Value) -> Value {
    json!([
        status["conditions"][1]["reason"],
        status["completedIndexes"],
        status["failedIndexes"],
        status["failed"]
    ])
}

#[test]
fn suspending_or_scaling_down_counts_no_failures() {
    let mut simulation = Simulation::new(json!({"parallelism": 8, "backoffLimit": 0}));
    assert_eq!(simulation.run(|_, _| None)["active"], 8);
    simulation.job.spec.as_mut().unwrap().parallelism = Some(5);
    assert_eq!(simulation.run(|_, _| None)["active"], 5);
    simulation.job.spec.as_mut().unwrap().suspend = Some(true);
    assert_eq!(simulation.run(|_, _| None)["failed"], Value::Null);
    assert!(simulation.pods.is_empty());
}

#[test]
fn fail_job_rule_stops_the_other_pods() {
    let status = indexed(4, 2, json!({"podFailurePolicy": on_exit_42("FailJob")}))
        .run(|index, _| (index == 0).then_some(42));
    assert_eq!(summary(&status), json!(["PodFailurePolicy", null, null, 2]));
    assert_eq!(
        status["conditions"][1]["message"],
        "Container c for pod ns/p0 failed with exit code 42 matching FailJob rule at index 0"
    );
}

#[test]
fn ignored_failures_count_against_no_limit() {
    for (limit, failed_indexes) in [("backoffLimit", Value::Null), ("backoffLimitPerIndex", json!(""))] {
        let spec = json!({limit: 0, "podFailurePolicy": on_exit_42("Ignore")});
        let status = indexed(3, 3, spec).run(|_, attempt| Some(if attempt < 3 { 42 } else { 0 }));
        assert_eq!(
            summary(&status),
            json!(["CompletionsReached", "0-2", failed_indexes, null])
        );
    }
}

#[test]
fn each_index_is_retried_up_to_its_limit() {
    let mut simulation = indexed(4, 2, json!({"backoffLimitPerIndex": 1}));
    assert_eq!(
        summary(&simulation.run(|index, _| Some(index % 2))),
        json!(["FailedIndexes", "0,2", "1,3", 4])
    );
    let last = simulation.created.pop().unwrap();
    assert_eq!(last.metadata.annotations.unwrap()[FAILURE_COUNT], "1");
}

#[test]
fn fail_index_rule_skips_retries() {
    let spec = json!({"backoffLimitPerIndex": 1, "podFailurePolicy": on_exit_42("FailIndex")});
    assert_eq!(
        summary(&indexed(2, 2, spec).run(|index, _| Some(index * 42))),
        json!(["FailedIndexes", "0", "1", 1])
    );
}

#[test]
fn max_failed_indexes_ends_the_job_early() {
    let status = indexed(4, 1, json!({"backoffLimitPerIndex": 0, "maxFailedIndexes": 0})).run(|_, _| Some(1));
    assert_eq!(
        summary(&status),
        json!(["MaxFailedIndexesExceeded", null, "0", 1])
    );
}

#[test]
fn success_policy_stops_the_other_pods_without_failures() {
    for rule in [
        json!({"succeededIndexes": "0"}),
        json!({"succeededCount": 1}),
        json!({"succeededIndexes": "0-3", "succeededCount": 1}),
    ] {
        let status = indexed(5, 2, json!({"successPolicy": {"rules": [rule]}}))
            .run(|index, _| (index == 0).then_some(0));
        assert_eq!(summary(&status), json!(["SuccessPolicy", "0", null, null]));
    }
}

#[test]
fn container_restarts_count_against_the_backoff_limit() {
    for (restarts, expected) in [(1, Value::Null), (2, json!("BackoffLimitExceeded"))] {
        let mut simulation =
            Simulation::new(json!({"backoffLimit": 2, "template": {"spec": {"restartPolicy": "OnFailure"}}}));
        simulation.run(|_, _| None);
        simulation.pods[0].status =
            serde_json::from_value(json!({"containerStatuses": [{"restartCount": restarts}]})).unwrap();
        assert_eq!(summary(&simulation.run(|_, _| None))[0], expected);
    }
}

#[test]
fn pods_without_their_job_lose_the_finalizer() {
    let mut pod = pod("a", "Running", true, None).to_pod();
    assert_eq!(
        orphans::reconcile(&cached(pod.clone()), None).actions.len(),
        1,
        "released"
    );
    let mut job = job(1, 1, "NonIndexed");
    job.metadata.uid = Some("first".into());
    pod.metadata.owner_references = Some(vec![owner::reference(&job)]);
    let pod = cached(pod);
    assert_eq!(orphans::reconcile(&pod, Some(&job)), Plan::nothing());
    job.metadata.uid = Some("recreated".into());
    for job in [None, Some(&job)] {
        assert!(
            orphans::reconcile(&pod, job).actions[0]
                .guard
                .as_ref()
                .unwrap()
                .gone
        );
    }
}

#[test]
fn restarts_of_terminating_pods_count_too() {
    let mut job = job(1, 1, "NonIndexed");
    job.spec.as_mut().unwrap().template = object(json!({"spec": {"restartPolicy": "OnFailure"}}));
    let terminating = json!({
        "metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"},
        "status": {"phase": "Running", "containerStatuses": [{"restartCount": 1}]},
    });
    settle(&mut job, &[Arc::new(object(terminating))]);
    assert_eq!(
        json!(job.status)["conditions"][0]["reason"],
        "BackoffLimitExceeded"
    );
}

#[test]
fn empty_selector_keeps_owned_pods_and_adopts_none() {
    let job = object(serde_json::json!({"spec": {"selector": {}}}));
    let pod = |owners: Value| object(serde_json::json!({"metadata": {"ownerReferences": owners}}));
    assert!(selects(&job, &pod(serde_json::json!([{"controller": true}]))));
    assert!(!selects(&job, &pod(Value::Null)));
}
