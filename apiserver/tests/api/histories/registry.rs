//! Special cases of the generic verbs: pages of a collection, generated names, older clients and stale versions.

use http::Method;
use serde_json::{Value, json};

use super::{DEFINITIONS, World};
use crate::hook::Hook;
use crate::security::server::{CONFIG_MAPS, eventually};

#[tokio::test]
async fn delete_collection_deletes_the_page_that_the_token_names() {
    let world = World::start().await;
    for name in ["a", "b", "c"] {
        let map = json!({"metadata": {"name": name, "labels": {"paged": "yes"}}});
        world.server.create(CONFIG_MAPS, map).await;
    }
    let all = format!("{CONFIG_MAPS}?labelSelector=paged");
    let first = world.get(&format!("{all}&limit=1")).await;
    let second = format!(
        "{all}&limit=1&continue={}",
        first["metadata"]["continue"].as_str().unwrap()
    );
    let deleted = world
        .server
        .send("root", Method::DELETE, &second, &[], &Value::Null)
        .await;
    assert!(
        deleted.json["metadata"]["continue"].is_string(),
        "{}",
        deleted.text
    );
    let left = world.get(&all).await;
    let names = [0, 1].map(|index| left["items"][index]["metadata"]["name"].clone());
    assert_eq!(names, ["a", "c"]);
}

#[tokio::test]
async fn mutating_webhook_sees_no_generated_name_and_no_uid() {
    const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
    let (world, hook) = (World::start().await, Hook::start().await);
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let webhook = json!({"name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": hook.at("record"), "rules": [rule], "objectSelector": {"matchLabels": {"a": "b"}}});
    let configuration = json!({"metadata": {"name": "w"}, "webhooks": [webhook]});
    world.server.create(CONFIGURATIONS, configuration).await;
    eventually("the webhook is called", async || {
        let map = json!({"metadata": {"generateName": "m-", "uid": "mine", "labels": {"a": "b"}}});
        world.server.post("root", CONFIG_MAPS, map).await;
        !hook.heard.lock().is_empty()
    })
    .await;
    let heard = hook.heard.lock()[0].to_string();
    assert_eq!(heard.matches("\"m-").count(), 1, "only generateName: {heard}");
    assert!(!heard.contains("\"mine\""), "{heard}");
}

#[tokio::test]
async fn accepts_an_eviction_of_v1beta1() {
    let world = World::start().await;
    let eviction =
        json!({"apiVersion": "policy/v1beta1", "kind": "Eviction", "metadata": {"name": "absent"}});
    let path = "/api/v1/namespaces/default/pods/absent/eviction";
    let reply = world.server.post("root", path, eviction).await;
    assert_eq!(reply.code, 404, "only the pod is missing: {}", reply.text);
}

#[tokio::test]
async fn definitions_and_api_services_need_a_resource_version_for_an_update() {
    const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
    let world = World::start().await;
    world.define_spec(json!({})).await;
    let spec =
        json!({"group": "example.org", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1});
    let service = json!({"metadata": {"name": "v1.example.org"}, "spec": spec});
    world.server.create(API_SERVICES, service).await;
    for path in [
        format!("{DEFINITIONS}/things.example.com"),
        format!("{API_SERVICES}/v1.example.org"),
    ] {
        let mut object = world.get(&path).await;
        object["metadata"]["resourceVersion"] = "".into();
        let reply = world.server.send("root", Method::PUT, &path, &[], &object).await;
        assert_eq!(reply.code, 422, "{path}: {}", reply.text);
    }
}

#[tokio::test]
async fn binding_and_eviction_must_name_the_pod() {
    let world = World::start().await;
    for (path, body) in [
        ("pods/a/binding", json!({"target": {"name": "node"}})),
        ("bindings", json!({"target": {"name": "node"}})),
        (
            "pods/a/eviction",
            json!({"apiVersion": "policy/v1", "kind": "Eviction"}),
        ),
    ] {
        let path = format!("/api/v1/namespaces/default/{path}");
        let reply = world.server.post("root", &path, body).await;
        assert_eq!(reply.code, 400, "{path}: {}", reply.text);
    }
}
