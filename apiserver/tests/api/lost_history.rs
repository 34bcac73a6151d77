//! Watches after the store has returned to an earlier state.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store, next_frame};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const EPOCH: &str = "keelson-watch-epoch";

async fn create(client: &Client, name: &str) -> i64 {
    let (code, map) = client.post(MAPS, &json!({"metadata": {"name": name}})).await;
    assert_eq!(code, StatusCode::CREATED, "{map}");
    map["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap()
}

/// The first event's object, and the epoch.
async fn resume(client: &Client, revision: i64, epoch: &str) -> (Value, String) {
    let path = format!("{MAPS}?watch=true&resourceVersion={revision}");
    let mut response = client.send(Method::GET, &path, &[(EPOCH, epoch)], "").await;
    let event: Value = serde_json::from_slice(&next_frame(response.body_mut()).await).unwrap();
    let epoch = response
        .headers()
        .get(EPOCH)
        .map_or("", |epoch| epoch.to_str().unwrap());
    (event["object"].clone(), epoch.to_owned())
}

async fn advance(store: &Store, revisions: i64) {
    let writes = (0..revisions).map(|_| ("filler".to_owned(), Bytes::new()));
    store.put_all(writes).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn expires_a_watch_from_a_revision_that_the_store_has_not_reached() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let (status, _) = resume(&server.client().await, 1_000_000, "").await;
    assert_eq!(status["code"], 410, "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_after_a_restart_but_not_from_a_reused_revision() {
    let mut store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let seen = create(&client, "ghost").await;
    let (_, epoch) = resume(&client, seen - 1, "").await;
    server.stop().await;

    let server = Server::start(&store).await;
    let client = server.client().await;
    create(&client, "next").await;
    assert_eq!(resume(&client, seen, &epoch).await.0["metadata"]["name"], "next");
    server.stop().await;

    store.replace("").await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    advance(&store, seen).await;
    create(&client, "fresh").await;
    let (status, _) = resume(&client, seen, &epoch).await;
    assert_eq!(status["code"], 410, "{status}");
}
