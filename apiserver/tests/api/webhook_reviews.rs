//! Webhooks review the options and the object that the API server goes on to use.

use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::hook::Hook;
use crate::webhooks::{configuration, register};

const PODS: &str = "/api/v1/namespaces/default/pods";

/// Creates the pod `a`, which has no node, and registers a webhook for an operation on pods.
async fn guard_pod(client: &Client, kind: &str, webhook: Value, operation: &str) {
    let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    assert_eq!(client.post(PODS, &pod).await.0, 201);
    let rules = json!({"rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": [operation],
        "resources": ["pods/*"]}]});
    register(client, kind, &configuration("one", webhook, "", rules)).await;
}

fn last_request(hook: &Hook) -> Value {
    hook.heard.lock().pop().unwrap()["request"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_options_have_no_unknown_fields() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    guard_pod(&client, "validating", hook.at("record-and-deny"), "DELETE").await;
    let options = json!({"gracePeriodSeconds": 0, "graceperiodseconds": 30, "orphanDependents": false,
        "preconditions": {"UID": "other"}});
    for path in [format!("{PODS}/a"), PODS.to_owned()] {
        assert_eq!(client.delete(&path, &options).await.0, 403);
        let wanted = json!({"kind": "DeleteOptions", "apiVersion": "meta.k8s.io/v1", "gracePeriodSeconds": 0,
            "orphanDependents": false, "preconditions": {}});
        assert_eq!(last_request(&hook)["options"], wanted);
    }
}
