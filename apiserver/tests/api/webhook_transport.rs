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
