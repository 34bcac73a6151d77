//! Asks the API server to spare a node's program the changes of Nodes and pods that do not concern other nodes.

use http::{HeaderValue, Request};
use keelson_base::headers::{RELEVANT_CHANGES, WATCH_CHANGES};
use kube::Client;
use kube::client::Body;

use crate::selection::is_watch;

/// A client whose watches of all Nodes or pods may skip changes. Other servers than Keelson's send them all. Must be
/// called inside a Tokio runtime.
///
/// Of a Node, these become outdated: images, volumes, conditions apart from their status, and the agent's report apart
/// from its probe addresses. Of a pod, only the fields of its summary stay current. The `resourceVersion` of both falls
/// behind, so a program that waits for its own writes to reach its cache must not use this.
pub fn relevant_changes_only(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |mut request: Request<Body>| {
        if is_watch(request.uri()) {
            let value = HeaderValue::from_static(RELEVANT_CHANGES);
            request.headers_mut().insert(WATCH_CHANGES, value);
        }
        let client = client.clone();
        async move { client.send(request).await }
    });
    Client::new(service, namespace)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::Response;

    use super::*;

    #[tokio::test]
    async fn marks_only_watches() {
        let echo = tower::service_fn(|request: Request<Body>| {
            let mut response = Response::new(Body::empty());
            response.headers_mut().clone_from(request.headers());
            async { Ok::<_, Infallible>(response) }
        });
        let client = relevant_changes_only(Client::new(echo, "default"));
        for (path, is_marked) in [("/api/v1/nodes?&watch=true", true), ("/api/v1/nodes", false)] {
            let request = Request::get(path).body(Body::empty()).unwrap();
            let response = client.send(request).await.unwrap();
            assert_eq!(response.headers().contains_key(WATCH_CHANGES), is_marked);
        }
    }
}
