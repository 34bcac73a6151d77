//! Webhooks review the options and the object that the API server goes on to use.

use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::hook::Hook;
use crate::policies::enforce;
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

#[tokio::test(flavor = "multi_thread")]
async fn connect_options_have_every_port() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    guard_pod(&client, "validating", hook.at("record-and-deny"), "CONNECT").await;
    let forward = async |query: &str| client.get(&format!("{PODS}/a/portforward?{query}")).await.0;
    assert_eq!(forward("ports=80&ports=22,23").await, 403);
    assert_eq!(last_request(&hook)["object"]["ports"], json!([80, 22, 23]));
    for query in [
        "ports=x",
        "ports=",
        "ports=80,",
        "ports=65536",
        "ports=-1",
        "ports=%2B22",
    ] {
        assert_eq!(forward(query).await, 400, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connect_options_have_the_requested_proxy_path() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    guard_pod(&client, "validating", hook.at("record-and-deny"), "CONNECT").await;
    for (rest, wanted) in [("/b", json!("/b")), ("/", json!("/")), ("", Value::Null)] {
        // A GET without a path would be redirected.
        let path = format!("{PODS}/a/proxy{rest}?path=/allowed");
        assert_eq!(client.post(&path, &json!({})).await.0, 403);
        assert_eq!(last_request(&hook)["object"]["path"], wanted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connects_with_the_options_that_were_admitted() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    guard_pod(&client, "mutating", hook.at("other-container"), "CONNECT").await;
    for verb in ["exec", "attach"] {
        let (_, answer) = client
            .get(&format!("{PODS}/a/{verb}?container=a&stdout=1&command=ls"))
            .await;
        assert_eq!(answer["message"], "container other is not valid for pod a");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reinvokes_a_webhook_after_a_policy_changes_the_object_in_the_second_round() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let again = json!({"reinvocationPolicy": "IfNeeded"});
    let webhook = configuration("count", hook.at("count"), "configmaps", again);
    register(&client, "mutating", &webhook).await;
    let expression = "[JSONPatch{op: 'add', path: '/data/counted', value: string('count' in object.data)}]";
    let spec = json!({"reinvocationPolicy": "IfNeeded",
        "matchConstraints": {"resourceRules": webhook["webhooks"][0]["rules"]},
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}]});
    enforce(&client, "mutating", "p", spec, Value::Null).await;
    let object = json!({"metadata": {"name": "a"}, "data": {"a": "b"}});
    let (_, made) = client
        .post("/api/v1/namespaces/default/configmaps", &object)
        .await;
    assert_eq!(
        made["data"],
        json!({"a": "b", "counted": "true", "count": "2"}),
        "{made}"
    );
}
