//! Disruption budgets must err towards allowing no eviction.

use serde_json::{Value, json};

use super::mock::Mock;
use super::{controlled_by, object, pod};
use crate::controllers::disruption::start;

fn budget(mut spec: Value) -> Value {
    spec["selector"] = json!({});
    object(
        "policy/v1",
        "PodDisruptionBudget",
        "b",
        json!({"metadata": {"generation": 2}, "spec": spec}),
    )
}

fn set(replicas: i32) -> Value {
    object(
        "apps/v1",
        "ReplicaSet",
        "web",
        json!({"spec": {"replicas": replicas}}),
    )
}

/// The budget selects two ready pods of a ReplicaSet with the UID `web`.
fn run(budget: Value, stored_set: Value) -> Mock {
    let [a, b] = ["a", "b"].map(|name| controlled_by(pod(name, "10.0.0.1"), &set(2)));
    Mock::new(&[budget, stored_set, a, b], &[], |_| None).running(start)
}

async fn next_status(api: &mut Mock) -> Value {
    api.next("PUT /apis/policy/v1/").await["status"].take()
}

#[tokio::test]
async fn budget_without_a_limit_allows_nothing() {
    let status = next_status(&mut run(budget(json!({})), set(2))).await;
    assert_eq!([&status["disruptionsAllowed"], &status["expectedPods"]], [0, 0]);
}

#[tokio::test]
async fn recreated_workload_does_not_count_for_the_pods_of_its_predecessor() {
    let (mut budget, mut recreated) = (budget(json!({"maxUnavailable": 1})), set(1));
    budget["status"] = json!({"observedGeneration": 1});
    recreated["metadata"]["uid"] = "other".into();
    let status = next_status(&mut run(budget, recreated)).await;
    assert_eq!(
        [&status["disruptionsAllowed"], &status["observedGeneration"]],
        [0, 1]
    );
    assert_eq!(
        status["conditions"][0]["message"],
        "found no controllers for pod \"a\""
    );
}

#[tokio::test]
async fn scaling_a_replica_set_updates_the_budget() {
    let mut api = run(budget(json!({"maxUnavailable": 1})), set(2));
    assert_eq!(next_status(&mut api).await["disruptionsAllowed"], 1);
    api.set(&set(3));
    assert_eq!(next_status(&mut api).await["disruptionsAllowed"], 0);
}

#[tokio::test]
async fn admitted_eviction_counts_whatever_its_stored_time() {
    let mut budget = budget(json!({"minAvailable": 1}));
    budget["status"] = json!({"disruptedPods": {"a": crate::testing::at(0)}});
    assert_eq!(
        next_status(&mut run(budget, set(2))).await["disruptionsAllowed"],
        0
    );
}

#[tokio::test]
async fn keeps_the_conditions_of_others() {
    let mut budget = budget(json!({"minAvailable": 1}));
    let other = json!({"type": "Other", "status": "True", "lastTransitionTime": crate::testing::at(0)});
    budget["status"] = json!({"conditions": [other]});
    let conditions = next_status(&mut run(budget, set(2))).await["conditions"].take();
    assert_eq!(
        [&conditions[0]["type"], &conditions[1]["type"]],
        ["Other", "DisruptionAllowed"]
    );
}
