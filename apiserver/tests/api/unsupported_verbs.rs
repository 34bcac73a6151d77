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
