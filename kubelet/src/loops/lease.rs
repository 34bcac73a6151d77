//! The node's Lease in kube-node-lease: its renewal is the heartbeat the control plane watches.

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, OwnerReference};
use keelson_base::error::chain;
use keelson_client::Informer;
use kube::api::{Api, PostParams};
use std::time::Duration;

const NAMESPACE: &str = "kube-node-lease";
/// Pauses after failures, upstream's: the namespace or the server itself may come a moment after the node.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(7);

/// Renews the lease at a quarter of its duration.
pub async fn keep(client: kube::Client, node: Informer<Node>, name: String, duration_s: i32) {
    let api: Api<Lease> = Api::namespaced(client, NAMESPACE);
    let period = Duration::from_secs(u64::from(duration_s.max(4).unsigned_abs()) / 4);
    let mut held: Option<Lease> = None;
    let mut pause = RETRY_MIN;
    loop {
        let owner = node.get("", &name).and_then(|n| n.metadata.uid.clone());
        match super::with_deadline(renew(&api, held.take(), &name, owner.as_deref(), duration_s)).await {
            Ok(lease) => {
                held = Some(lease);
                pause = RETRY_MIN;
                tokio::time::sleep(period).await;
            }
            Err(error) => {
                // A lease cannot be made before its namespace; that is the start of a cluster, not a fault.
                if pause == RETRY_MIN {
                    tracing::warn!(error = %chain(&error), "failed to renew the node lease; retrying");
                } else {
                    tracing::debug!(error = %chain(&error), "failed to renew the node lease; retrying");
                }
                tokio::time::sleep(pause.min(period)).await;
                pause = (pause * 2).min(RETRY_MAX);
            }
        }
    }
}

async fn renew(
    api: &Api<Lease>,
    held: Option<Lease>,
    name: &str,
    owner: Option<&str>,
    duration_s: i32,
) -> Result<Lease, kube::Error> {
    let params = PostParams::default();
    if let Some(held) = held {
        match api
            .replace(name, &params, &renewed(held, name, owner, duration_s))
            .await
        {
            // The node's agent keeps an annotation in this Lease.
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            outcome => return outcome,
        }
    }
    match api.get_opt(name).await? {
        Some(current) => {
            api.replace(name, &params, &renewed(current, name, owner, duration_s))
                .await
        }
        None => {
            api.create(&params, &renewed(Lease::default(), name, owner, duration_s))
                .await
        }
    }
}

/// Keeps the labels and annotations of other writers, as upstream does.
fn renewed(mut lease: Lease, name: &str, owner: Option<&str>, duration_s: i32) -> Lease {
    lease.metadata = ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some(NAMESPACE.into()),
        resource_version: lease.metadata.resource_version,
        uid: lease.metadata.uid,
        labels: lease.metadata.labels,
        annotations: lease.metadata.annotations,
        owner_references: owner.map(|uid| {
            vec![OwnerReference {
                api_version: "v1".into(),
                kind: "Node".into(),
                name: name.to_owned(),
                uid: uid.to_owned(),
                ..OwnerReference::default()
            }]
        }),
        ..ObjectMeta::default()
    };
    lease.spec = Some(LeaseSpec {
        holder_identity: Some(name.to_owned()),
        lease_duration_seconds: Some(duration_s),
        renew_time: Some(MicroTime(Timestamp::now())),
        ..LeaseSpec::default()
    });
    lease
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Method, Request, Response};
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;

    /// A server on which another writer has annotated the Lease.
    async fn serve(request: Request<Body>) -> Result<Response<Body>, Infallible> {
        let (code, answer) = if request.method() == Method::GET {
            let metadata = json!({"name": "a", "resourceVersion": "2", "annotations": {"other": "kept"}});
            (200_u16, json!({"metadata": metadata}))
        } else {
            let body = request.into_body().collect_bytes().await.unwrap();
            let sent: Value = serde_json::from_slice(&body).unwrap();
            match sent["metadata"]["resourceVersion"].as_str() {
                Some("2") => (200, sent),
                _ => (
                    409,
                    json!({"status": "Failure", "reason": "Conflict", "code": 409}),
                ),
            }
        };
        let body = Body::from(answer.to_string().into_bytes());
        Ok(Response::builder().status(code).body(body).unwrap())
    }

    #[tokio::test]
    async fn renewal_keeps_the_annotation_of_another_writer() {
        let api: Api<Lease> =
            Api::namespaced(kube::Client::new(tower::service_fn(serve), "default"), NAMESPACE);
        let mut held = Lease::default();
        held.metadata.resource_version = Some("1".to_owned());
        let lease = renew(&api, Some(held), "a", None, 40).await.unwrap();
        assert_eq!(lease.metadata.annotations.unwrap()["other"], "kept");
        assert!(lease.spec.unwrap().renew_time.is_some());
    }
}
