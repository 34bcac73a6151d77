//! The API server's own limits on webhook calls.

use serde_json::{Value, json};

use crate::cluster::{Server, Store};
use crate::hook::Hook;
use crate::webhooks::{configuration, register};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test(flavor = "multi_thread")]
async fn refuses_an_answer_beyond_a_limit_although_failures_are_ignored() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let mut wrong = Vec::new();
    for (kind, path, code, text) in [
        ("validating", "oversized", 500, "6291456 bytes"),
        ("mutating", "oversized", 500, "6291456 bytes"),
        ("validating", "deep", 500, "127 levels"),
        ("mutating", "deep-patch", 500, "127 levels"),
        ("mutating", "deny-with-bad-patch", 400, "denied the request"),
        // An error status is the webhook's own failure, whatever its size.
        ("validating", "oversized-error", 201, ""),
    ] {
        let ignored = json!({"failurePolicy": "Ignore"});
        register(
            &client,
            kind,
            &configuration("one", hook.at(path), "configmaps", ignored),
        )
        .await;
        let object = json!({"metadata": {"generateName": "a"}});
        let (got, answer) = client.post(CONFIG_MAPS, &object).await;
        if got != code || !answer["message"].as_str().unwrap_or_default().contains(text) {
            wrong.push(format!("{kind} {path}: {got} {}", answer["message"]));
        }
        let registered = format!("/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations/one");
        assert_eq!(client.delete(&registered, &Value::Null).await.0, 200);
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_namespace_leaves_places_at_a_slow_webhook_for_others() {
    use futures::stream::{FuturesUnordered, StreamExt};

    let store = Store::start().await;
    let flags = ["--max-mutating-requests-inflight=8".to_owned()];
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let (client, hook) = (server.client().await, Hook::start().await);
    let other = json!({"metadata": {"name": "other"}});
    assert_eq!(client.post("/api/v1/namespaces", &other).await.0, 201);
    let slow = configuration("slow", hook.at("slow"), "configmaps", json!({}));
    register(&client, "validating", &slow).await;
    let object = json!({"metadata": {"generateName": "a"}});
    let mut crowd = FuturesUnordered::from_iter((0..6).map(|_| client.post(CONFIG_MAPS, &object)));
    assert_eq!(crowd.next().await.unwrap().0, 429);
    let (code, answer) = client.post("/api/v1/namespaces/other/configmaps", &object).await;
    assert_eq!(code, 201, "{answer}");
}
