//! Jobs whose pods fail or disappear, whose writes are refused, or that are deleted.

use super::*;
use crate::testing::accepted;

/// The writes that succeed while those that match `is_refused` do not.
fn despite(job: &Job, pods: &[Arc<CachedPod>], is_refused: impl Fn(&Action) -> bool) -> Vec<Action> {
    let plans = |failures: &[Failure]| {
        reconcile(
            job,
            pods,
            &mut Backoff::default(),
            Refusals::new(failures, at(0)),
            at(1000),
        )
    };
    accepted(plans, is_refused).actions
}

fn tracked(name: &str, mut metadata: Value, status: Value) -> Arc<CachedPod> {
    metadata["name"] = name.into();
    metadata["uid"] = name.into();
    metadata["finalizers"] = json!([TRACKING]);
    Arc::new(object(json!({"metadata": metadata, "status": status})))
}

fn exited(at_s: i64) -> Value {
    json!([{"state": {"terminated": {"exitCode": 1, "finishedAt": at(at_s)}}}])
}

#[test]
fn backoff_of_a_deleted_pod_does_not_start_with_its_init_container() {
    let status = json!({"phase": "Running", "initContainerStatuses": exited(1),
        "containerStatuses": [{"state": {"running": {}}}]});
    let pods = [tracked("a", json!({"deletionTimestamp": at(998)}), status)];
    let plan = decide(&job(1, 1, "NonIndexed"), &pods, 1000);
    assert_eq!(plan.retry_after, Some(Duration::from_secs(8)));
}

#[test]
fn exit_time_in_the_far_future_does_not_stall_the_job() {
    let status = json!({"phase": "Failed", "containerStatuses": exited(1_000_000)});
    let plan = decide(&job(1, 1, "NonIndexed"), &[tracked("a", json!({}), status)], 1000);
    assert_eq!(count(&plan.actions, Verb::Create), 1);
}

#[test]
fn scaling_down_keeps_the_pod_that_has_run_longest() {
    let running = |name, since_s, cost| {
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": at(since_s)});
        let metadata = json!({"annotations": {crate::pods::DELETION_COST: cost}});
        tracked(name, metadata, json!({"phase": "Running", "conditions": [ready]}))
    };
    for cost in ["0", "9"] {
        let plan = decide(
            &job(2, 1, "NonIndexed"),
            &[running("a", 10, "0"), running("b", 400, cost)],
            1000,
        );
        assert_eq!(plan.actions.last().unwrap().target.name, "b");
    }
}

#[test]
fn deleted_job_keeps_its_status_and_deadline_but_starts_no_pod() {
    let mut job = job(3, 3, "NonIndexed");
    job.metadata.deletion_timestamp = Some(Time(at(900)));
    let pods = [pod("a", "Running", true, None), pod("b", "Succeeded", true, None)];
    let verbs: Vec<_> = settle(&mut job, &pods).iter().map(|action| action.verb).collect();
    assert_eq!(verbs, [Verb::StrategicPatch; 2]);
    let pods = [pod("a", "Running", false, None)];
    job.spec.as_mut().unwrap().active_deadline_seconds = Some(10);
    job.status.as_mut().unwrap().start_time = Some(Time(at(900)));
    assert_eq!(count(&settle(&mut job, &pods), Verb::Delete), 1);
    assert_eq!(job.status.unwrap().succeeded, Some(1));
}

#[test]
fn backoff_outlasts_the_failed_pods() {
    let job = job(1, 1, "NonIndexed");
    let spec = job.spec.as_ref().unwrap();
    let mut backoff = Backoff::of("first", None);
    for (name, delay_s) in [("a", 10), ("b", 20), ("b", 20)] {
        let pod = tracked(
            name,
            json!({}),
            json!({"phase": "Failed", "containerStatuses": exited(1000)}),
        );
        backoff.observe(spec, &[pod]);
        let plan = merged(reconcile(&job, &[], &mut backoff, Refusals::default(), at(1000)));
        assert_eq!(
            (plan.actions, plan.retry_after),
            (vec![], Some(Duration::from_secs(delay_s)))
        );
    }
    assert_eq!(Backoff::of("second", Some(backoff)).delay(at(1000)), None);
}

#[test]
fn failure_in_the_second_of_a_success_counts_only_if_seen_later() {
    let spec = job(2, 2, "NonIndexed").spec.unwrap();
    let both = ["Succeeded", "Failed"].map(|phase| {
        tracked(
            phase,
            json!({}),
            json!({"phase": phase, "containerStatuses": exited(1000)}),
        )
    });
    for (seen_first, delay_s) in [(&both[..1], Some(10)), (&both[1..], None), (&both[..], None)] {
        let mut backoff = Backoff::default();
        for pods in [seen_first, &both, &both] {
            backoff.observe(&spec, pods);
        }
        assert_eq!(backoff.delay(at(1000)), delay_s.map(Duration::from_secs));
    }
}

#[test]
fn index_waits_for_the_later_of_two_failures_with_one_count() {
    let mut job = job(1, 1, "Indexed");
    job.spec.as_mut().unwrap().backoff_limit_per_index = Some(3);
    job.spec.as_mut().unwrap().backoff_limit = Some(9);
    for times in [[900, 998], [998, 900]] {
        let pods = times.map(|at_s| {
            let status = json!({"phase": "Failed", "containerStatuses": exited(at_s)});
            tracked(&at_s.to_string(), json!({"annotations": {INDEX: "0"}}), status)
        });
        assert_eq!(
            decide(&job, &pods, 1000).retry_after,
            Some(Duration::from_secs(8))
        );
    }
}

#[test]
fn enforces_the_deadline_although_finalizers_and_status_are_refused() {
    let mut job = job(3, 2, "NonIndexed");
    let pods = [pod("a", "Succeeded", true, None), pod("b", "Running", true, None)];
    settle(&mut job, &pods);
    job.spec.as_mut().unwrap().active_deadline_seconds = Some(10);
    job.status.as_mut().unwrap().start_time = Some(Time(at(900)));
    assert_eq!(count(&decide(&job, &pods, 1000).actions, Verb::Delete), 0);
    assert_eq!(
        count(&despite(&job, &pods, |a| a.verb != Verb::Delete), Verb::Delete),
        1
    );
}

#[test]
fn suspends_other_pods_although_one_finalizer_is_refused() {
    let mut job = job(2, 2, "NonIndexed");
    job.spec.as_mut().unwrap().suspend = Some(true);
    let pods = [pod("a", "Running", true, None), pod("b", "Running", false, None)];
    assert_eq!(
        count(&despite(&job, &pods, |a| a.target.name == "a"), Verb::Delete),
        1
    );
}

#[test]
fn starts_other_indexes_although_one_index_and_a_duplicate_are_refused() {
    let pods = [
        pod("a", "Running", true, Some(0)),
        pod("b", "Running", true, Some(0)),
    ];
    let is_refused = |a: &Action| a.verb != Verb::Create || a.body["metadata"]["generateName"] == "j-1-";
    let created = despite(&job(4, 4, "Indexed"), &pods, is_refused);
    let names: Vec<_> = created
        .iter()
        .map(|a| &a.body["metadata"]["generateName"])
        .collect();
    assert_eq!(names, ["j-2-"]);
}

#[test]
fn deleted_job_removes_finalizers_although_its_status_is_refused() {
    let mut job = job(1, 1, "NonIndexed");
    job.metadata.deletion_timestamp = Some(Time(at(900)));
    let pods = [pod("a", "Succeeded", true, None)];
    let actions = despite(&job, &pods, |action| action.target.kind == "Job");
    assert_eq!(count(&actions, Verb::StrategicPatch), 1);
}

/// The orphan would be deleted with the Job.
#[test]
fn finished_job_adopts_no_pod() {
    let orphan = tracked("a", json!({"labels": {"app": "a"}}), json!({}));
    for (is_complete, adoptions) in [("False", 1), ("True", 0)] {
        let job = object(json!({
            "spec": {"selector": {"matchLabels": {"app": "a"}}},
            "status": {"conditions": [{"type": "Complete", "status": is_complete}]},
        }));
        assert_eq!(claim(&job, vec![orphan.clone()]).plan.actions.len(), adoptions);
    }
}

#[test]
fn work_queue_is_suspended_while_its_pods_cannot_be_stopped() {
    let mut job = job(1, 2, "NonIndexed");
    let spec = job.spec.as_mut().unwrap();
    (spec.completions, spec.suspend) = (None, Some(true));
    let pods = [pod("a", "Succeeded", true, None), pod("b", "Running", true, None)];
    let failures = [crate::testing::failure(Verb::StrategicPatch, "Pod", 403)];
    let refusals = Refusals::new(&failures, at(0));
    let plan = merged(reconcile(
        &job,
        &pods,
        &mut Backoff::default(),
        refusals,
        at(1000),
    ));
    let status = &plan.status.unwrap().body["status"];
    assert_eq!(status["conditions"][0]["type"], "Suspended");
}

#[test]
fn job_with_a_deadline_of_zero_starts_no_pod() {
    let mut job = job(1, 1, "NonIndexed");
    job.spec.as_mut().unwrap().active_deadline_seconds = Some(0);
    assert_eq!(count(&decide(&job, &[], 1000).actions, Verb::Create), 0);
    settle(&mut job, &[]);
    assert_eq!(finished(&job).unwrap().type_, "Failed");
}
