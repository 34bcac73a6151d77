//! The header `Keelson-Watch-Changes`.

use http::Method;
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store, next_frame};

const NODES: &str = "/api/v1/nodes";

async fn open(client: &Client, query: &str, changes: &str) -> Incoming {
    let (path, headers) = (
        format!("{NODES}?watch=true{query}"),
        [("keelson-watch-changes", changes)],
    );
    let response = client.send(Method::GET, &path, &headers, "").await;
    assert_eq!(response.status(), 200);
    response.into_body()
}

/// The types of the events up to a deletion.
async fn types(mut body: Incoming) -> Vec<Value> {
    let mut text = String::new();
    while !(text.contains("DELETED") && text.ends_with('\n')) {
        text.push_str(std::str::from_utf8(&next_frame(&mut body).await).unwrap());
    }
    let type_of = |line: &str| serde_json::from_str::<Value>(line).unwrap()["type"].clone();
    text.lines().map(type_of).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeat_of_a_node_reaches_only_the_watchers_of_every_change() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let status = |ready: &str, second: u8| {
        let time = format!("2030-01-01T00:00:0{second}Z");
        json!({"status": {"conditions": [{"type": "Ready", "status": ready, "lastHeartbeatTime": time}]}})
    };
    let (relevant, unknown) = (
        open(&client, "", "relevant").await,
        open(&client, "", "other").await,
    );
    let (code, created) = client.post(NODES, &json!({"metadata": {"name": "a"}})).await;
    assert_eq!(code, 201, "{created}");
    for patch in [status("True", 1), status("True", 2), status("False", 3)] {
        let (code, answer) = client
            .patch(&format!("{NODES}/a/status"), "merge-patch", &patch)
            .await;
        assert_eq!(code, 200, "{answer}");
    }
    assert_eq!(client.delete(&format!("{NODES}/a"), &Value::Null).await.0, 200);
    assert_eq!(
        types(relevant).await,
        ["ADDED", "MODIFIED", "MODIFIED", "DELETED"]
    );
    assert_eq!(types(unknown).await.len(), 5);

    let version = created["metadata"]["resourceVersion"].as_str().unwrap();
    let resumed = open(&client, &format!("&resourceVersion={version}"), "relevant").await;
    assert_eq!(types(resumed).await, ["MODIFIED", "MODIFIED", "DELETED"]);
}
