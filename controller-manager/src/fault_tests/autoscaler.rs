//! Autoscalers with old references, busy targets, rivals and sloppy metrics servers.

use serde_json::{Value, json};

use super::mock::{Mock, Request, Response, count, failure};
use super::{object, pod};
use crate::controllers::horizontal_pod_autoscaler::start;

const GET_SCALE: &str = "GET /apis/apps/v1/namespaces/n/deployments/web/scale";
const PUT_SCALE: &str = "PUT /apis/apps/v1/namespaces/n/deployments/web/scale";
const PUT_STATUS: &str = "PUT /apis/autoscaling/v2/namespaces/n/horizontalpodautoscalers/";

fn scaler(name: &str) -> Value {
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let memory = json!({"name": "memory", "target": {"type": "AverageValue", "averageValue": "100"}});
    let spec = json!({"scaleTargetRef": target, "maxReplicas": 5,
        "metrics": [{"type": "Resource", "resource": memory}]});
    object(
        "autoscaling/v2",
        "HorizontalPodAutoscaler",
        name,
        json!({"spec": spec}),
    )
}

fn scale(replicas: i32) -> Response {
    (
        200,
        json!({"spec": {"replicas": replicas}, "status": {"replicas": replicas, "selector": "app=web"}}),
    )
}

fn run(objects: &[Value], intercept: impl FnMut(&Request) -> Option<Response> + Send + 'static) -> Mock {
    Mock::new(
        objects,
        &["--horizontal-pod-autoscaler-sync-period=50ms"],
        intercept,
    )
    .running(start)
}

#[tokio::test]
async fn finds_the_target_by_group_and_kind_alone() {
    for (version, kind) in [("apps/v1beta2", "Deployment"), ("apps/v1", "deployment")] {
        let mut scaler = scaler("a");
        scaler["spec"]["scaleTargetRef"] = json!({"apiVersion": version, "kind": kind, "name": "web"});
        let objects = [scaler, object("apps/v1", "Deployment", "web", json!({}))];
        let mut api = run(&objects, |request| (request.line == GET_SCALE).then(|| scale(9)));
        assert_eq!(api.next(PUT_SCALE).await["spec"]["replicas"], 5);
    }
}

#[tokio::test]
async fn retries_a_conflict_unless_the_replicas_changed() {
    for (later, writes, reason) in [(9, 2, "SucceededRescale"), (0, 1, "FailedUpdateScale")] {
        let mut has_conflicted = false;
        let mut api = run(&[scaler("a")], move |request| match request.line.as_str() {
            GET_SCALE => Some(scale(if has_conflicted { later } else { 9 })),
            PUT_SCALE if !std::mem::replace(&mut has_conflicted, true) => Some(failure(409)),
            _ => None,
        });
        let seen = api.until(|request| request.line.starts_with(PUT_STATUS)).await;
        assert_eq!(count(&seen, PUT_SCALE), writes);
        assert_eq!(
            seen.last().unwrap().body["status"]["conditions"][0]["reason"],
            reason
        );
    }
}

#[tokio::test]
async fn autoscalers_of_the_same_pods_stop_until_one_is_deleted() {
    let objects = [scaler("a"), scaler("b"), pod("p", "10.0.0.1")];
    let mut api = run(&objects, |request| (request.line == GET_SCALE).then(|| scale(1)));
    let reports = |name: &'static str, reason: &'static str| {
        move |request: &Request| {
            request.body["metadata"]["name"] == name
                && request.body["status"]["conditions"][1]["reason"] == reason
        }
    };
    api.until(reports("b", "AmbiguousSelector")).await;
    let last = api.until(reports("a", "AmbiguousSelector")).await.pop().unwrap();
    assert_eq!(
        last.body["status"]["conditions"][1]["message"],
        "pods by selector app=web are controlled by multiple HPAs: [n/a n/b]"
    );
    api.remove(&objects[1]);
    api.until(reports("a", "FailedGetResourceMetric")).await;
}

#[tokio::test]
async fn reads_metrics_with_nulls_numbers_and_missing_fields() {
    let items = json!([
        {"metadata": {"name": "a"}, "timestamp": null, "containers": [{"name": "c", "usage": {"memory": 400}}]},
        {"metadata": {"name": "b"}, "window": "15s", "containers": null},
        {"metadata": {"name": "c"}, "containers": [{"usage": null}]},
        null,
    ]);
    let objects = [scaler("a"), pod("a", "10.0.0.1"), pod("b", "10.0.0.2")];
    let mut api = run(&objects, move |request| match request.line.as_str() {
        GET_SCALE => Some(scale(2)),
        line => line
            .contains("metrics.k8s.io")
            .then(|| (200, json!({"items": items}))),
    });
    assert_eq!(api.next(PUT_SCALE).await["spec"]["replicas"], 4);
}

/// With exponential backoff, 25 syncs would take hours.
#[tokio::test]
async fn keeps_scaling_while_its_status_is_refused() {
    let mut api = run(&[scaler("a")], |request| match request.line.as_str() {
        GET_SCALE => Some(scale(9)),
        line => line.starts_with(PUT_STATUS).then(|| failure(403)),
    });
    for _ in 0..25 {
        assert_eq!(api.next(PUT_SCALE).await["spec"]["replicas"], 5);
    }
}

#[tokio::test]
async fn reads_at_most_a_hundred_metrics_and_then_removes_no_pod() {
    let external =
        json!({"metric": {"name": "m"}, "target": {"type": "AverageValue", "averageValue": "100"}});
    let mut scaler = scaler("a");
    scaler["spec"]["metrics"] = json!(vec![json!({"type": "External", "external": external}); 150]);
    let mut api = run(&[scaler], |request| match request.line.as_str() {
        GET_SCALE => Some(scale(4)),
        line => line
            .contains("external.metrics")
            .then(|| (200, json!({"items": [{"value": "1"}]}))),
    });
    let seen = api.until(|request| request.line.starts_with(PUT_STATUS)).await;
    assert_eq!(count(&seen, "GET /apis/external.metrics"), 100);
    let active = &seen.last().unwrap().body["status"]["conditions"][1];
    assert_eq!(active["status"], "False");
    assert!(
        active["message"]
            .as_str()
            .unwrap()
            .contains("only the first 100 metrics")
    );
}
