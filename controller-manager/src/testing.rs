//! Objects and a fake API client for tests.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;

use crate::clock::Now;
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

/// A time on the monotonic clock, in seconds from an arbitrary origin.
pub fn instant(second: i64) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    *ORIGIN + Duration::from_secs(second.try_into().expect("the time is not negative"))
}

/// The same second on both clocks.
pub fn both_clocks(second: i64) -> Now {
    Now {
        wall: at(second),
        monotonic: instant(second),
    }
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
