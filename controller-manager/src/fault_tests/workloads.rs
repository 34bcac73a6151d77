//! Workloads whose orphans vanish, or whose creations are refused.

use serde_json::{Value, json};

use super::mock::{Mock, count, failure, refusing};
use super::{object, pod};
use crate::controllers::{deployment, job, statefulset};

fn workload(api_version: &str, kind: &str, name: &str) -> Value {
    let labels = json!({"app": "web"});
    let spec = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}}});
    object(api_version, kind, name, json!({"spec": spec}))
}

#[tokio::test]
async fn job_creates_a_pod_when_the_orphan_vanishes_before_its_adoption() {
    let orphan = pod("p", "10.0.0.1");
    let objects = [workload("batch/v1", "Job", "web"), orphan.clone()];
    let api = Mock::new(&objects, &[], |request| {
        request.line.starts_with("PATCH").then(|| failure(404))
    });
    let mut api = api.running(job::start);
    api.next("PATCH /api/v1/namespaces/n/pods/p").await;
    api.remove(&orphan);
    api.next("POST /api/v1/namespaces/n/pods").await;
}

#[tokio::test]
async fn deployment_reports_no_new_replica_set_in_a_terminating_namespace() {
    let objects = ["a", "b"].map(|name| workload("apps/v1", "Deployment", name));
    let api = Mock::new(&objects, &["--concurrent-deployment-syncs=1"], |request| {
        let (code, mut status) = failure(403);
        status["details"] = json!({"causes": [{"reason": "NamespaceTerminating"}]});
        request
            .line
            .starts_with("POST /apis/apps")
            .then_some((code, status))
    });
    let mut api = api.running(deployment::start);
    let seen = api
        .until(|request| request.body["metadata"]["ownerReferences"][0]["name"] == "b")
        .await;
    assert_eq!(count(&seen, "PUT"), 0);
}

#[tokio::test]
async fn refused_revision_is_reported_in_an_event() {
    let set = workload("apps/v1", "StatefulSet", "web");
    let mut api = Mock::new(&[set], &[], refusing("POST /apis/apps")).running(statefulset::start);
    let event = api.next("POST /api/v1/namespaces/n/events").await;
    assert_eq!(event["reason"], "FailedCreate");
    assert_eq!(event["involvedObject"]["name"], "web");
}
