//! Objects and a fake API client for tests.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use keelson_controller::{Action, Failure, Plan, Verb};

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

/// The writes, events and earliest timer of all `plans`.
pub fn merged(plans: Vec<Plan>) -> Plan {
    let mut all = Plan::nothing();
    for plan in plans {
        all.actions.extend(plan.actions);
        all.status = plan.status.or(all.status);
        all.report.notes.extend(plan.report.notes);
        if let Some(pause) = plan.retry_after {
            all.again_after(pause);
        }
    }
    all
}

/// A write that the API server answered with `code`.
pub fn failure(verb: Verb, kind: &str, code: u16) -> Failure {
    Failure {
        verb,
        kind: kind.to_owned(),
        code,
        message: "refused".to_owned(),
        namespace_terminating: false,
    }
}

/// The actions that succeed in a second round of `plans`, if the server refuses the same writes in both rounds.
pub fn accepted(plans: impl Fn(&[Failure]) -> Vec<Plan>, is_refused: impl Fn(&Action) -> bool) -> Plan {
    let first_refusal = |plan: &Plan| {
        let refused = plan
            .actions
            .iter()
            .chain(&plan.status)
            .find(|action| is_refused(action))?;
        Some(failure(refused.verb, &refused.target.kind, 403))
    };
    let failures: Vec<_> = plans(&[]).iter().filter_map(first_refusal).collect();
    let mut actions = Vec::new();
    for plan in plans(&failures) {
        // The executor tries all of several neighbouring deletions.
        for batch in plan
            .actions
            .chunk_by(|a, b| a.verb == Verb::Delete && b.verb == Verb::Delete)
        {
            actions.extend(batch.iter().filter(|action| !is_refused(action)).cloned());
            if batch.iter().any(&is_refused) {
                break;
            }
        }
    }
    Plan::of(actions)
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
