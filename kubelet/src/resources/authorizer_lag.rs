//! Retries requests that the Node authorizer refuses because it has not yet seen the pod that entitles the node.
//!
//! The kubelet can learn of a binding first: upstream's authorizer has its own watch, and so has every other API server.

use crate::settings::limits;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use kube::client::Body;
use tower::BoxError;

const REFUSAL: &str = "no relationship found between node";

/// A client for pods and their tokens, Secrets, ConfigMaps, claims and volumes.
pub(crate) fn retrying_client(client: kube::Client) -> kube::Client {
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |request| send(client.clone(), request));
    kube::Client::new(service, namespace)
}

async fn send(client: kube::Client, request: Request<Body>) -> Result<Response<Body>, BoxError> {
    let (head, body) = request.into_parts();
    let request = Request::from_parts(head, body.collect_bytes().await?);
    let mut delays = limits::AUTHORIZER_RETRY_DELAYS.into_iter();
    loop {
        let response = client.send(request.clone().map(Body::from)).await?;
        if response.status() != StatusCode::FORBIDDEN {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = Limited::new(body, limits::REFUSAL_BYTES_MAX)
            .collect()
            .await?
            .to_bytes();
        match delays.next() {
            Some(delay) if String::from_utf8_lossy(&body).contains(REFUSAL) => {
                tokio::time::sleep(delay).await
            }
            _ => return Ok(Response::from_parts(head, body.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    const UNRELATED: &str = "forbidden: no relationship found between node 'n1' and this object";

    /// Posts to a server that refuses the first requests and then echoes. Returns the result and the request count.
    async fn post(refusals: usize, message: &'static str) -> (kube::Result<String>, usize) {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = requests.clone();
        let server = tower::service_fn(move |request: Request<Body>| {
            let status = serde_json::json!({"status": "Failure", "code": 403, "message": message});
            std::future::ready(if counter.fetch_add(1, Ordering::SeqCst) < refusals {
                Response::builder()
                    .status(403)
                    .body(status.to_string().into_bytes().into())
            } else {
                Ok(Response::new(request.into_body()))
            })
        });
        let client = retrying_client(kube::Client::new(server, "default"));
        let request = Request::post("/token").body(b"request".to_vec()).unwrap();
        (
            client.request_text(request).await,
            requests.load(Ordering::SeqCst),
        )
    }

    #[tokio::test]
    async fn retries_until_the_authorizer_knows_the_pod() {
        let (result, requests) = post(2, UNRELATED).await;
        assert_eq!((result.unwrap().as_str(), requests), ("request", 3));
    }

    #[tokio::test]
    async fn reports_a_lasting_refusal() {
        let (result, requests) = post(usize::MAX, UNRELATED).await;
        assert!(matches!(result, Err(kube::Error::Api(status)) if status.message == UNRELATED));
        assert_eq!(requests, limits::AUTHORIZER_RETRY_DELAYS.len() + 1);
    }

    #[tokio::test]
    async fn does_not_retry_other_refusals() {
        let (result, requests) = post(1, "audience not allowed").await;
        assert!(matches!(result, Err(kube::Error::Api(status)) if status.code == 403));
        assert_eq!(requests, 1);
    }
}
