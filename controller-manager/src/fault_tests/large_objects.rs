//! Objects whose size, multiplied by one of their counts, would exhaust the controller manager's memory.

use serde_json::{Value, json};

use super::mock::{Mock, Request, count, failure};
use super::{cluster_object, object, pod};
use crate::context::Context;
use crate::controllers::{
    daemonset, endpointslice, endpointslice_mirroring, ephemeral_volume, job, replicaset,
    replicationcontroller, resource_claim, statefulset,
};

/// The size of each object that a test's owner creates, so that a budget of 8 MiB ends after the eighth.
const LARGE_BYTES: usize = 1 << 20;
const ROUND_MAX: usize = 8;
const WANTED: usize = 20;

fn large_map() -> Value {
    json!({"large": "x".repeat(LARGE_BYTES)})
}

fn workload(api_version: &str, kind: &str, mut spec: Value) -> Value {
    let container = json!({"name": "c", "args": ["x".repeat(LARGE_BYTES)]});
    spec["template"] = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}});
    if spec["selector"].is_null() {
        spec["selector"] = json!({"matchLabels": {"app": "web"}});
    }
    object(api_version, kind, "web", json!({"spec": spec}))
}

/// The creations of a workload's first round, which ends with its status.
async fn first_round(objects: &[Value], start: fn(&Context)) -> Vec<Request> {
    let mut api = Mock::new(objects, &[], |_| None).running(start);
    if objects[0]["kind"] == "DaemonSet" || objects[0]["kind"] == "StatefulSet" {
        let revision = api
            .next("POST /apis/apps/v1/namespaces/n/controllerrevisions")
            .await;
        api.set(&revision);
    }
    let mut seen = api.until(|request| request.line.ends_with("/web/status")).await;
    assert!(seen.last().unwrap().body["spec"]["template"] == objects[0]["spec"]["template"]);
    seen.retain(|request| request.line.starts_with("POST /api/v1") && !request.line.ends_with("/events"));
    seen
}

async fn assert_few_whole_pods(objects: &[Value], start: fn(&Context)) {
    let created = first_round(objects, start).await;
    assert_eq!(created.len(), ROUND_MAX);
    let wanted = &objects[0]["spec"]["template"]["spec"]["containers"][0]["args"];
    assert!(
        created
            .iter()
            .all(|pod| pod.body["spec"]["containers"][0]["args"] == *wanted)
    );
}

#[tokio::test]
async fn replica_set_creates_few_large_pods_in_one_round() {
    let set = workload("apps/v1", "ReplicaSet", json!({"replicas": WANTED}));
    assert_few_whole_pods(&[set], replicaset::start).await;
}

#[tokio::test]
async fn replication_controller_creates_few_large_pods_in_one_round() {
    let spec = json!({"replicas": WANTED, "selector": {"app": "web"}});
    let owner = workload("v1", "ReplicationController", spec);
    assert_few_whole_pods(&[owner], replicationcontroller::start).await;
}

#[tokio::test]
async fn job_creates_few_large_pods_in_one_round() {
    for mode in ["NonIndexed", "Indexed"] {
        let spec = json!({"parallelism": WANTED, "completions": i32::MAX, "completionMode": mode});
        assert_few_whole_pods(&[workload("batch/v1", "Job", spec)], job::start).await;
    }
}

#[tokio::test]
async fn daemon_set_creates_few_large_pods_in_one_round() {
    let mut objects = vec![workload("apps/v1", "DaemonSet", json!({}))];
    objects.extend((0..WANTED).map(|number| cluster_object("v1", "Node", &format!("n{number}"), json!({}))));
    assert_few_whole_pods(&objects, daemonset::start).await;
}

#[tokio::test]
async fn stateful_set_creates_few_large_pods_in_one_round() {
    let spec = json!({"replicas": WANTED, "podManagementPolicy": "Parallel"});
    assert_few_whole_pods(&[workload("apps/v1", "StatefulSet", spec)], statefulset::start).await;
}

#[tokio::test]
async fn indexed_job_retries_one_large_pod_in_a_round() {
    let spec = json!({"parallelism": WANTED, "completions": WANTED, "completionMode": "Indexed"});
    let creation = "POST /api/v1/namespaces/n/pods";
    let refuse = move |request: &Request| (request.line == creation).then(|| failure(403));
    let mut api = Mock::new(&[workload("batch/v1", "Job", spec)], &[], refuse).running(job::start);
    // The mock does not store the status, so each round ends by writing it.
    for _ in 0..2 {
        let round = api.until(|request| request.line.ends_with("/web/status")).await;
        assert_eq!(count(&round, creation), 1);
    }
}

/// Each claim gets the labels of the selector.
#[tokio::test]
async fn stateful_set_creates_no_pod_before_all_its_large_claims() {
    let claims =
        Vec::from_iter((0..WANTED).map(|number| json!({"metadata": {"name": format!("c{number}")}})));
    let spec = json!({"selector": {"matchLabels": large_map()}, "volumeClaimTemplates": claims});
    let mut set = workload("apps/v1", "StatefulSet", spec);
    set["spec"]["template"]["metadata"]["labels"] = large_map();
    let created = first_round(&[set], statefulset::start).await;
    let claims = count(&created, "POST /api/v1/namespaces/n/persistentvolumeclaims");
    assert_eq!((claims, created.len()), (ROUND_MAX, ROUND_MAX));
}

/// The number of distinct creations for `objects`. The controller has one worker, which then creates something for `last`.
async fn creations_before(objects: &[Value], last: &[Value], flag: &str, start: fn(&Context)) -> usize {
    let mut api = Mock::new(objects, &[flag], |_| None).running(start);
    let is_creation =
        |request: &Request| request.line.starts_with("POST") && !request.line.ends_with("/events");
    let mut seen = api.until(is_creation).await;
    last.iter().for_each(|object| api.set(object));
    let is_last = |request: &Request| request.body["metadata"]["ownerReferences"][0]["name"] == "last";
    seen.extend(api.until(is_last).await);
    seen.retain(|request| is_creation(request) && !is_last(request));
    let is_first =
        |(at, request): &(usize, &Request)| seen[..*at].iter().all(|other| other.body != request.body);
    seen.iter().enumerate().filter(is_first).count()
}

fn pod_with(name: &str, field: &str, count: usize, item: impl Fn(String) -> Value) -> Value {
    let mut pod = pod(name, "10.0.0.1");
    pod["spec"][field] = Value::from_iter((0..count).map(|number| item(format!("i{number}"))));
    pod
}

#[tokio::test]
async fn pod_gets_few_large_resource_claims_in_one_round() {
    let entry = |name| json!({"name": name, "resourceClaimTemplateName": "t"});
    let spec = json!({"spec": {"metadata": {"annotations": large_map()}}});
    let objects = [
        object("resource.k8s.io/v1", "ResourceClaimTemplate", "t", spec),
        pod_with("p", "resourceClaims", WANTED, entry),
    ];
    let last = [pod_with("last", "resourceClaims", 1, entry)];
    let flag = "--concurrent-resourceclaim-syncs=1";
    assert_eq!(
        creations_before(&objects, &last, flag, resource_claim::start).await,
        ROUND_MAX
    );
}

#[tokio::test]
async fn ephemeral_claims_continue_after_a_full_round() {
    let template = json!({"metadata": {"annotations": large_map()}, "spec": {}});
    let volume = |name| json!({"name": name, "ephemeral": {"volumeClaimTemplate": template}});
    let user = pod_with("p", "volumes", ROUND_MAX + 1, volume);
    let (users, last) = ([user], [pod_with("last", "volumes", 1, volume)]);
    let flag = "--concurrent-ephemeralvolume-syncs=1";
    assert_eq!(
        creations_before(&users, &last, flag, ephemeral_volume::start).await,
        ROUND_MAX
    );

    let mut api = Mock::new(&users, &[], |_| None).running(ephemeral_volume::start);
    let first = api.next("POST /api/v1/namespaces/n/persistentvolumeclaims").await;
    api.set(&first);
    api.until(|request| request.body["metadata"]["name"] == format!("p-i{ROUND_MAX}"))
        .await;
}

fn service(name: &str, labels: Value, spec: Value) -> Value {
    object(
        "v1",
        "Service",
        name,
        json!({"metadata": {"labels": labels}, "spec": spec}),
    )
}

/// Each of these pods needs a slice of its own.
fn pods_with_distinct_ports() -> Vec<Value> {
    let with_port = |number: usize| {
        let mut pod = pod(&format!("p{number}"), &format!("10.0.0.{}", number + 1));
        pod["spec"]["containers"] = json!([{"ports": [{"name": "web", "containerPort": number + 1}]}]);
        pod
    };
    (0..WANTED).map(with_port).collect()
}

async fn slices_in_one_round(labels: Value, ports: Value) -> usize {
    let mut objects = pods_with_distinct_ports();
    objects.push(service(
        "web",
        labels,
        json!({"selector": {"app": "web"}, "ports": ports}),
    ));
    let last = [service("last", json!({}), json!({"selector": {"app": "none"}}))];
    let flag = "--concurrent-service-endpoint-syncs=1";
    creations_before(&objects, &last, flag, endpointslice::start).await
}

#[tokio::test]
async fn service_gets_few_large_slices_in_one_round() {
    let ports = json!([{"port": 80, "targetPort": "web"}]);
    assert_eq!(slices_in_one_round(large_map(), ports).await, ROUND_MAX);
}

#[tokio::test]
async fn service_with_many_ports_resolves_them_in_few_ways() {
    let port = |number: usize| json!({"name": format!("p{number}"), "port": number, "targetPort": "web"});
    let ports = Value::from_iter((1..=20_000).map(port));
    assert!(slices_in_one_round(json!({}), ports).await <= 5);
}

#[tokio::test]
async fn endpoints_get_few_large_mirrored_slices_in_one_round() {
    let mirrored = |name: &str, count: usize| {
        let subset = |number: usize| json!({"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": number}]});
        let fields = json!({"metadata": {"annotations": large_map()},
            "subsets": Value::from_iter((1..=count).map(subset))});
        [
            service(name, json!({}), json!({})),
            object("v1", "Endpoints", name, fields),
        ]
    };
    let (flag, start) = (
        "--mirroring-concurrent-service-endpoint-syncs=1",
        endpointslice_mirroring::start,
    );
    let created = creations_before(&mirrored("web", WANTED), &mirrored("last", 1), flag, start).await;
    assert_eq!(created, ROUND_MAX);
}
