//! How webhooks are reached: their certificates, the HTTP version, the timeout and the status of their response.

use serde_json::{Value, json};

use crate::cluster::{Server, Store};
use crate::hook::Hook;
use crate::webhooks::{configuration, register};

/// Creates a Secret that a validating webhook at `path` must admit.
async fn create_secret(hook: &Hook, path: &str, query: &str) -> (u16, Value) {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    register(
        &client,
        "validating",
        &configuration("one", hook.at(path), "secrets", json!({})),
    )
    .await;
    // A consistent list waits for the cache.
    client
        .get("/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations")
        .await;
    let path = format!("/api/v1/namespaces/default/secrets{query}");
    let (code, answer) = client.post(&path, &json!({"metadata": {"name": "a"}})).await;
    (code.as_u16(), answer)
}

#[tokio::test(flavor = "multi_thread")]
async fn trusts_a_webhook_whose_certificate_is_marked_as_ca() {
    let hook = Hook::start_with(rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained)).await;
    let (code, answer) = create_secret(&hook, "allow", "").await;
    assert_eq!(code, 201, "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_a_local_webhook_over_http2_with_the_time_that_the_request_has_left() {
    let hook = Hook::start().await;
    create_secret(&hook, "transport", "?timeout=15s").await;
    let heard = hook.heard.lock()[0].clone();
    let timeout = heard[1]
        .as_str()
        .unwrap()
        .trim_matches(|c: char| !c.is_ascii_digit());
    assert_eq!(heard[0], "HTTP/2.0");
    assert!((1..=15).contains(&timeout.parse::<u8>().unwrap()), "{heard}");
}

#[tokio::test(flavor = "multi_thread")]
async fn treats_multi_status_as_a_failed_call() {
    let (code, answer) = create_secret(&Hook::start().await, "multi-status", "").await;
    let message = answer["message"].as_str().unwrap();
    assert!(
        code == 500 && message.contains("failed to call webhook"),
        "{answer}"
    );
}
