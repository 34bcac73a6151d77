//! Special cases of the generic verbs: pages of a collection, generated names, older clients and stale versions.

use http::Method;
use serde_json::{Value, json};

use super::World;
use crate::security::server::CONFIG_MAPS;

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
