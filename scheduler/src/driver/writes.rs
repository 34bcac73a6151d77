//! What decisions write to the API: bindings, conditions, nominations, preempted pods.

use jiff::Timestamp;
use k8s_openapi::api::core::v1 as api;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{DeleteParams, PostParams, Preconditions};

use k8s_openapi::api::resource::v1::ResourceClaim;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use crate::decision::preemption::DISRUPTION_REASON;
use crate::decision::scheduler::Nomination;
use crate::driver::prebind::{PrebindError, extended};
use crate::extenders::ExtenderError;
use crate::limits::{BIND_RETRY_PAUSES, CONFIRMATION_PAUSE};
use crate::model::pod::Pod;
use crate::requests::Objects;

/// Why a pod could not be bound.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error(transparent)]
    Prebind(#[from] PrebindError),
    #[error(transparent)]
    Extender(#[from] ExtenderError),
    #[error("cannot bind")]
    Binding(#[source] kube::Error),
}

/// Binds a pod to a node.
pub async fn bind(client: &Client, pod: &Pod, node: &str) -> Result<(), BindError> {
    let binding = json!({
        "apiVersion": "v1",
        "kind": "Binding",
        "metadata": {"name": pod.name, "namespace": pod.class.namespace, "uid": pod.uid.0},
        "target": {"kind": "Node", "name": node},
    });
    let pods: Api<api::Pod> = Api::namespaced(client.clone(), &pod.class.namespace);
    let mut pauses = BIND_RETRY_PAUSES.into_iter();
    loop {
        let created = pods
            .create_subresource("binding", &pod.name, &PostParams::default(), &binding)
            .await;
        match (&created, pauses.next()) {
            (Err(error), Some(pause)) if is_transient(error) => tokio::time::sleep(pause).await,
            _ => return created.map(|_: Value| ()).map_err(BindError::Binding),
        }
    }
}

fn is_transient(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => matches!(status.code, 429 | 500 | 503 | 504),
        other => matches!(other, kube::Error::HyperError(_) | kube::Error::Service(_)),
    }
}

/// Stores the status of a released claim, or deletes one for extended resources. Fails if the claim has changed.
pub async fn deallocate(client: &Client, claim: &ResourceClaim) -> Result<(), kube::Error> {
    if keelson_rules::extended_resources::pod_of(claim).is_some() {
        return ignore_missing(extended::delete(client, claim).await);
    }
    let claims: Objects<ResourceClaim> = Objects::new(client, Some(&claim.namespace().unwrap_or_default()));
    claims.replace_status(&claim.name_any(), claim).await.map(drop)
}

/// What a pod's status becomes when it is refused; `None` when it says so already.
pub fn refusal_patch(
    pod: &Pod,
    reason: &str,
    message: &str,
    nomination: &Nomination,
    now: Timestamp,
) -> Option<Value> {
    let said = pod
        .unscheduled
        .as_ref()
        .is_some_and(|(r, m)| **r == *reason && **m == *message);
    let mut status = serde_json::Map::new();
    if !said {
        let mut condition = json!({
            "type": "PodScheduled", "status": "False", "reason": reason, "message": message,
            "lastProbeTime": null,
        });
        if pod.generation > 0 {
            condition["observedGeneration"] = pod.generation.into();
        }
        // The time of the last change of status, which stays False.
        if pod.unscheduled.is_none() {
            condition["lastTransitionTime"] = json!(Time(now));
        }
        status.insert("conditions".into(), json!([condition]));
    }
    let nominated = match nomination {
        Nomination::Keep => pod.nominated_node.as_deref(),
        Nomination::Clear => None,
        Nomination::Node(node) => Some(&**node),
    };
    if nominated != pod.nominated_node.as_deref() {
        status.insert("nominatedNodeName".into(), nominated.into());
    }
    (!status.is_empty()).then(|| json!({"metadata": {"uid": pod.uid.0}, "status": status}))
}

pub(super) fn nomination_patch(pod: &Pod, node: Option<&str>) -> Value {
    json!({"metadata": {"uid": pod.uid.0}, "status": {"nominatedNodeName": node}})
}

/// Patches a pod's status; a pod that is gone is no error.
pub async fn patch_status(client: &Client, pod: &Pod, patch: Value) -> Result<(), kube::Error> {
    let pods: Objects<api::Pod> = Objects::new(client, Some(&pod.class.namespace));
    let patched = pods.patch_status(&pod.name, patch).await;
    ignore_missing(patched)
}

fn preemption_patch(preemptor: &Pod, victim: &Pod, now: Timestamp) -> Value {
    let message = format!(
        "{}: preempting to accommodate a higher priority pod",
        preemptor.class.scheduler_name
    );
    let condition = json!({
        "type": "DisruptionTarget", "status": "True", "reason": DISRUPTION_REASON, "message": message,
        "lastProbeTime": null, "lastTransitionTime": Time(now), "observedGeneration": victim.generation,
    });
    json!({"metadata": {"uid": victim.uid.0}, "status": {"conditions": [condition]}})
}

/// Deletes a victim, saying why in its status first. After an error, the victim has not been deleted.
pub async fn evict(client: &Client, preemptor: &Pod, victim: &Pod) -> Result<(), kube::Error> {
    patch_status(
        client,
        victim,
        preemption_patch(preemptor, victim, Timestamp::now()),
    )
    .await?;
    let pods: Objects<api::Pod> = Objects::new(client, Some(&victim.class.namespace));
    let same = Preconditions {
        uid: Some(victim.uid.0.to_string()),
        resource_version: None,
    };
    let params = DeleteParams {
        preconditions: Some(same),
        ..DeleteParams::default()
    };
    match ignore_missing(pods.delete(&victim.name, &params).await) {
        Err(_) if is_deleted(&pods, victim).await => Ok(()),
        result => result,
    }
}

/// A deletion can take effect although its request fails, so this waits until the API server says which is the case.
async fn is_deleted(pods: &Objects<api::Pod>, victim: &Pod) -> bool {
    loop {
        match pods.get_opt(&victim.name).await {
            Ok(found) => {
                let same = found.filter(|pod| pod.metadata.uid.as_deref() == Some(&victim.uid.0));
                return same.is_none_or(|pod| pod.metadata.deletion_timestamp.is_some());
            }
            Err(error) if is_transient(&error) => tokio::time::sleep(CONFIRMATION_PAUSE).await,
            Err(_) => return false,
        }
    }
}

fn ignore_missing(result: Result<(), kube::Error>) -> Result<(), kube::Error> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::vec::IntoIter;

    use parking_lot::Mutex;

    use super::*;
    use crate::testing::pod;

    type Answer = (u16, Value);

    fn status(code: u16) -> Answer {
        let reason = if code == 404 { "NotFound" } else { "" };
        (code, json!({"kind": "Status", "code": code, "reason": reason}))
    }

    /// A client whose requests get these answers in order, and the answers that are still unused.
    fn answering(answers: Vec<Answer>) -> (Client, Arc<Mutex<IntoIter<Answer>>>) {
        let answers = Arc::new(Mutex::new(answers.into_iter()));
        let remaining = answers.clone();
        let server = tower::service_fn(move |_| {
            let (code, body) = answers.lock().next().expect("no further request is expected");
            let body = kube::client::Body::from(body.to_string().into_bytes());
            std::future::ready(http::Response::builder().status(code).body(body))
        });
        (Client::new(server, "default"), remaining)
    }

    #[tokio::test]
    async fn reads_the_victim_after_a_failed_deletion() {
        let found = |metadata| (200, json!({"metadata": metadata}));
        let terminating = json!({"uid": "victim", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        for (answers, is_deleted) in [
            (vec![status(403), found(json!({"uid": "victim"}))], false),
            (vec![status(504), status(503), found(terminating)], true),
            (vec![status(500), status(404)], true),
            (vec![status(409), found(json!({"uid": "successor"}))], true),
            (vec![status(500), status(403)], false),
        ] {
            let (client, remaining) = answering([vec![status(200)], answers.clone()].concat());
            let evicted = evict(&client, &pod("a", "{}"), &pod("victim", "{}")).await;
            assert_eq!(evicted.is_ok(), is_deleted, "{answers:?}: {evicted:?}");
            assert_eq!(remaining.lock().len(), 0, "{answers:?}");
        }
    }

    #[tokio::test]
    async fn retries_binding_on_transient_errors_only() {
        for (codes, is_bound) in [
            (vec![500, 504, 201], true),
            (vec![503, 429, 500, 500], false),
            (vec![500, 409], false),
            (vec![404], false),
        ] {
            let (client, remaining) = answering(Vec::from_iter(codes.iter().copied().map(status)));
            let bound = bind(&client, &pod("a", "{}"), "n").await;
            assert_eq!(bound.is_ok(), is_bound, "{codes:?}: {bound:?}");
            assert_eq!(remaining.lock().len(), 0, "{codes:?}");
        }
    }

    #[test]
    fn a_refusal_is_written_once() {
        let now = Timestamp::from_second(0).unwrap();
        let mut pod = pod("a", "{}");
        let patch = refusal_patch(&pod, "Unschedulable", "no", &Nomination::Clear, now).unwrap();
        let condition = &patch["status"]["conditions"][0];
        assert_eq!(condition["lastTransitionTime"], "1970-01-01T00:00:00Z");
        assert_eq!(patch["status"].get("nominatedNodeName"), None);
        pod.unscheduled = Some(("Unschedulable".into(), "no".into()));
        assert_eq!(
            refusal_patch(&pod, "Unschedulable", "no", &Nomination::Clear, now),
            None
        );
        let nominated = Nomination::Node("n".into());
        let patch = refusal_patch(&pod, "Unschedulable", "no", &nominated, now).unwrap();
        assert_eq!(patch["status"], json!({"nominatedNodeName": "n"}));
        pod.nominated_node = Some("n".into());
        let patch = refusal_patch(&pod, "Unschedulable", "no", &Nomination::Clear, now).unwrap();
        assert_eq!(patch["status"], json!({"nominatedNodeName": null}));
    }

    #[test]
    fn victims_condition_has_its_generation() {
        let mut victim = pod("victim", "{}");
        victim.generation = 4;
        let patch = preemption_patch(&pod("a", "{}"), &victim, Timestamp::UNIX_EPOCH);
        assert_eq!(patch["status"]["conditions"][0]["observedGeneration"], 4);
    }
}
