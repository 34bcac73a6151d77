//! How far back a server that has just started knows what happened before.

use bytes::Bytes;
use http::StatusCode;
use kube_apiserver::limits::{HISTORY_REVISIONS, STORE_PAGE, STORE_PAGES_DECODING};
use serde_json::{Value, json};

use crate::cluster::{Server, Store};

const KEY: &str = "/registry/configmaps/default/counted";

fn counted(number: i64) -> (String, Bytes) {
    let metadata = json!({"name": "counted", "namespace": "default", "uid": "u",
        "creationTimestamp": "2026-01-01T00:00:00Z"});
    let map = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": metadata, "data": {"n": number.to_string()}});
    (KEY.to_owned(), map.to_string().into())
}

/// What the server itself writes while it starts may come before it looks.
const OWN_WRITES: i64 = 500;

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_starts_knows_the_last_revisions_and_no_more() {
    let store = Store::start().await;
    let values = (0..HISTORY_REVISIONS + OWN_WRITES).map(counted);
    let last = store.put_all(values).await.unwrap();
    let server = Server::start(&store).await;
    let client = server.client().await;
    let from = |revision: i64| format!("/api/v1/configmaps?watch=true&resourceVersion={revision}");
    let known = last - HISTORY_REVISIONS + OWN_WRITES;
    let mut lines = client.watch(&from(known)).await;
    for revision in known + 1..=last {
        let event = lines.next().await;
        assert_eq!(event["type"], "MODIFIED", "{event}");
        assert_eq!(
            event["object"]["metadata"]["resourceVersion"],
            revision.to_string()
        );
    }
    let event = client
        .watch(&from(last - HISTORY_REVISIONS - 1))
        .await
        .next()
        .await;
    assert_eq!(
        (&event["type"], &event["object"]["code"]),
        (&json!("ERROR"), &json!(410)),
        "{event}"
    );
}

fn node(number: i64) -> (String, Bytes) {
    let name = format!("node-{number}");
    let node = json!({"kind": "Node", "apiVersion": "v1", "metadata": {"name": name, "uid": name}});
    (format!("/registry/minions/{name}"), node.to_string().into())
}

fn pod(name: &str) -> (String, Bytes) {
    let metadata = json!({"name": name, "namespace": "default", "uid": name});
    let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata, "spec": {"containers": []}});
    (format!("/registry/pods/default/{name}"), pod.to_string().into())
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_watches_resume_after_a_minute_of_heartbeats() {
    const NODES: i64 = 600;
    const WRITES_PER_NODE: i64 = 8;
    let store = Store::start().await;
    let before_pod = store.put_all((0..NODES).map(node)).await.unwrap();
    let bookmark = store.put_all([pod("early")].into_iter()).await.unwrap();
    store
        .put_all((0..NODES * WRITES_PER_NODE).map(counted))
        .await
        .unwrap();
    store
        .put_all([node(NODES), pod("late")].into_iter())
        .await
        .unwrap();
    let server = Server::start(&store).await;
    let client = server.client().await;
    let first = async |resource: &str, revision: i64| {
        let path = format!("/api/v1/{resource}?watch=true&resourceVersion={revision}");
        client.watch(&path).await.next().await["object"].take()
    };
    assert_eq!(first("nodes", bookmark).await["metadata"]["name"], "node-600");
    assert_eq!(first("pods", bookmark).await["metadata"]["name"], "late");
    assert_eq!(first("pods", before_pod).await["code"], 410);
    let (_, pods) = client.get("/api/v1/pods").await;
    assert_eq!(pods["items"].as_array().unwrap().len(), 2, "{pods}");
}

/// One of many, of which a few are labeled.
fn old(number: i64) -> (String, Bytes) {
    let name = format!("old-{number:05}");
    let labels = if number % 500 == 0 {
        json!({"rare": "yes"})
    } else {
        json!({})
    };
    let metadata = json!({"name": name, "namespace": "default", "uid": name,
        "creationTimestamp": "2026-01-01T00:00:00Z",
        "labels": labels});
    let map = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": metadata});
    (
        format!("/registry/configmaps/default/{name}"),
        map.to_string().into(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_as_of_long_ago_comes_page_by_page_out_of_the_store() {
    const OBJECTS: i64 = STORE_PAGE + 200;
    let store = Store::start().await;
    let then = store.put_all((0..OBJECTS).map(old)).await.unwrap();
    let since = (0..HISTORY_REVISIONS + OWN_WRITES).map(counted);
    store.put_all(since).await.unwrap();
    let server = Server::start(&store).await;
    let client = server.client().await;
    let maps = "/api/v1/namespaces/default/configmaps";
    let read = async |query: &str| {
        let (code, list) = client.get(&format!("{maps}?{query}")).await;
        assert_eq!(code, StatusCode::OK, "{list}");
        assert_eq!(list["metadata"]["resourceVersion"], then.to_string());
        let count = list["items"].as_array().unwrap().len();
        (i64::try_from(count).unwrap(), list["metadata"].clone())
    };
    let next = |metadata: &Value| format!("continue={}", metadata["continue"].as_str().unwrap());
    let exact = format!("resourceVersion={then}&resourceVersionMatch=Exact");
    let (count, metadata) = read(&exact).await;
    assert_eq!((count, metadata.get("continue")), (OBJECTS, None));

    let (count, metadata) = read(&format!("{exact}&limit={}", STORE_PAGE + 100)).await;
    assert_eq!(
        (count, &metadata["remainingItemCount"]),
        (STORE_PAGE + 100, &json!(100))
    );
    let (count, metadata) = read(&next(&metadata)).await;
    assert_eq!((count, metadata.get("continue")), (100, None));

    let rare = "labelSelector=rare%3Dyes";
    let (count, metadata) = read(&format!("{exact}&{rare}&limit=2")).await;
    assert_eq!((count, metadata.get("remainingItemCount")), (2, None));
    let (count, metadata) = read(&format!("{}&{rare}&limit=2", next(&metadata))).await;
    assert_eq!((count, metadata.get("continue")), (1, None));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_read_keeps_every_page() {
    let objects = STORE_PAGE * i64::try_from(STORE_PAGES_DECODING + 1).unwrap();
    let store = Store::start().await;
    store.put_all((0..objects).map(old)).await.unwrap();
    store.put_all((0..HISTORY_REVISIONS).map(counted)).await.unwrap();
    let server = Server::start(&store).await;
    let path = "/api/v1/namespaces/default/configmaps?fieldSelector=metadata.name!%3Dcounted";
    let (_, list) = server.client().await.get(path).await;
    let items = list["items"].as_array().unwrap();
    let names = items
        .iter()
        .map(|item| item["metadata"]["name"].as_str().unwrap());
    assert!(names.eq((0..objects).map(|number| format!("old-{number:05}"))));
    server.stop().await;
}
