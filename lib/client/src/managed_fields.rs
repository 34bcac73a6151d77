//! Asks the API server to leave `managedFields` out of the objects that a client reads.

use http::header::ACCEPT;
use http::{HeaderValue, Method, Request};
use kube::Client;
use kube::client::Body;

const DROP: &str = ";drop=metadata.managedFields";

/// A client whose gets, lists and watches ask for objects without `managedFields`. Other servers than Keelson's may
/// still send them. Must be called inside a Tokio runtime.
pub fn without_managed_fields(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |mut request: Request<Body>| {
        if request.method() == Method::GET
            && let Some(accept) = accept_without_managed_fields(request.headers().get(ACCEPT))
        {
            request.headers_mut().insert(ACCEPT, accept);
        }
        let client = client.clone();
        async move { client.send(request).await }
    });
    Client::new(service, namespace)
}

/// Prefers the first media type with the parameter. The original types follow, for servers that reject it.
fn accept_without_managed_fields(accept: Option<&HeaderValue>) -> Option<HeaderValue> {
    let accept = accept.map_or(Some("application/json"), |value| value.to_str().ok())?;
    let first = accept.split(',').next()?;
    if !first.starts_with("application/json") || first.contains(DROP) {
        return None;
    }
    format!("{first}{DROP},{accept}").try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Response, StatusCode};
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::Api;
    use kube::runtime::watcher;
    use tokio::sync::mpsc;

    use super::*;
    use crate::Informers;

    const JSON: &str = "application/json;drop=metadata.managedFields,application/json";

    /// A client that reports the `Accept` header of each request and answers 403.
    fn recording_client() -> (Client, mpsc::UnboundedReceiver<Option<HeaderValue>>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let service = tower::service_fn(move |request: Request<Body>| {
            let _ = sender.send(request.headers().get(ACCEPT).cloned());
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::FORBIDDEN;
            async { Ok::<_, Infallible>(response) }
        });
        (Client::new(service, "default"), receiver)
    }

    #[tokio::test]
    async fn adds_the_parameter_once_and_only_to_json_reads() {
        let (client, mut headers) = recording_client();
        let client = without_managed_fields(without_managed_fields(client));
        let metadata = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
        let lean_metadata = format!("{metadata};drop=metadata.managedFields,{metadata}");
        for (method, accept, expected) in [
            (Method::GET, None, Some(JSON)),
            (Method::GET, Some(metadata), Some(lean_metadata.as_str())),
            (Method::GET, Some("text/plain"), Some("text/plain")),
            (Method::PUT, None, None),
        ] {
            let mut request = Request::builder().method(method);
            if let Some(accept) = accept {
                request = request.header(ACCEPT, accept);
            }
            let response = client.send(request.body(Body::empty()).unwrap()).await.unwrap();
            assert_eq!(response.status(), StatusCode::FORBIDDEN);
            let sent = headers.recv().await.unwrap();
            assert_eq!(sent.as_ref().map(|value| value.to_str().unwrap()), expected);
        }
    }

    #[tokio::test]
    async fn informers_ask_for_objects_without_managed_fields() {
        let (client, mut headers) = recording_client();
        Informers::new(client).get::<ConfigMap>();
        assert_eq!(headers.recv().await.unwrap().unwrap(), JSON);

        let (client, mut headers) = recording_client();
        crate::informer(
            Api::<ConfigMap>::namespaced(client, "a"),
            watcher::Config::default(),
        );
        assert_eq!(headers.recv().await.unwrap().unwrap(), JSON);
    }
}
