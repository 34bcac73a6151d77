//! A CRD whose deletion waits for an instance.

use http::Method;
use serde_json::json;

use super::{DEFINITIONS, THINGS, World, thing};
use crate::security::server::eventually;

#[tokio::test]
async fn terminating_definition_keeps_its_generation_and_lists_no_write_verbs() {
    let world = World::start().await;
    world.define_spec(json!({})).await;
    let mut held = thing("held", json!({}));
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    world.server.create(THINGS, held).await;
    let path = format!("{DEFINITIONS}/things.example.com");
    let options = json!({"propagationPolicy": "Orphan"});
    let reply = world
        .send(Method::DELETE, &path, "application/json", &options)
        .await;
    let metadata = &reply.json["metadata"];
    assert_eq!(metadata["generation"], 1, "{}", reply.text);
    assert_eq!(metadata.get("deletionGracePeriodSeconds"), None);
    assert_eq!(
        metadata["finalizers"],
        json!(["customresourcecleanup.apiextensions.k8s.io"])
    );
    eventually("discovery lists no verb that writes", async || {
        let listed = world.get("/apis/example.com/v1").await;
        listed["resources"][0]["verbs"] == json!(["delete", "deletecollection", "get", "list", "watch"])
    })
    .await;
}
