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
