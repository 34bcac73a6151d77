//! Requests with a verb that their path does not support.

use serde_json::json;

use crate::cluster::{Server, Store};

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_verb_is_refused_before_its_options() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for (subresource, code) in [("eviction", 405), ("status", 422)] {
        let path = format!("/api/v1/namespaces/default/pods/p/{subresource}");
        assert_eq!(client.apply(&path, &json!({})).await.0, code, "{subresource}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_below_the_watch_prefix_are_refused() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let (maps, below_watch) = (
        "/api/v1/namespaces/default/configmaps",
        "/api/v1/watch/namespaces/default/configmaps",
    );
    let map = |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    assert_eq!(client.post(maps, &map("a")).await.0, 201);
    assert_eq!(client.post(below_watch, &map("b")).await.0, 405);
    assert_eq!(client.apply(&format!("{below_watch}/a"), &map("a")).await.0, 405);
    assert_eq!(
        client.delete(&format!("{below_watch}/a"), &json!({})).await.0,
        405
    );
    assert_eq!(client.delete(below_watch, &json!({})).await.0, 405);
    assert_eq!(client.get(&format!("{maps}/a")).await.0, 200);
}
