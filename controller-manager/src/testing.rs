//! Objects and a fake API client for tests.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use crate::pod_cache::CachedPod;

/// A pod as the cache holds it after decoding.
pub fn cached(pod: Pod) -> Arc<CachedPod> {
    Arc::new(object(serde_json::json!(pod)))
}

/// Decodes a JSON literal. Missing fields take their default.
pub fn object<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).expect("the literal has the shape of the type")
}

/// A time in Unix seconds.
pub fn at(second: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(second).expect("the time is in range")
}

/// A client whose requests `respond` answers, given the method and URL.
pub fn client<F: Future<Output = serde_json::Value> + Send + 'static>(
    respond: impl Fn(String) -> F + Send + 'static,
) -> kube::Client {
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let body = respond(format!("{} {}", request.method(), request.uri()));
        async move {
            Ok::<_, std::convert::Infallible>(http::Response::new(kube::client::Body::from(
                body.await.to_string().into_bytes(),
            )))
        }
    });
    kube::Client::new(service, "default")
}
