//! The header `Keelson-Delivery`.

use std::io::{Read, Write};

use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store, next_frame};

const ALL: &str = "/apis/discovery.k8s.io/v1/endpointslices";
const OWN: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
const HEADERS: [(&str, &str); 3] = [
    ("accept", "application/json;drop=metadata.managedFields"),
    ("keelson-delivery", "shared"),
    ("keelson-watch-changes", "relevant"),
];

/// The size of a whole response as it is sent, and its JSON values.
async fn read(client: &Client, path: &str, headers: &[(&str, &str)]) -> (usize, Vec<Value>) {
    let response = client.send(Method::GET, path, headers, "").await;
    assert_eq!(response.status(), 200);
    let is_gzip = response.headers().contains_key("content-encoding");
    let sent = response.into_body().collect().await.unwrap().to_bytes();
    let mut text = Vec::new();
    match is_gzip {
        true => drop(
            flate2::read::GzDecoder::new(&sent[..])
                .read_to_end(&mut text)
                .unwrap(),
        ),
        false => text.extend_from_slice(&sent),
    }
    let values = serde_json::Deserializer::from_slice(&text).into_iter();
    (sent.len(), values.map(Result::unwrap).collect())
}

/// Returns its version.
async fn create(client: &Client, name: &str, endpoints: u8) -> String {
    let endpoint = |host| json!({"addresses": [format!("10.244.0.{host}")], "conditions": {"ready": true}});
    let slice = json!({
        "metadata": {"name": name, "labels": {"step": "0"}},
        "addressType": "IPv4", "endpoints": Vec::from_iter((1..=endpoints).map(endpoint)),
    });
    let (code, created) = client.post(OWN, &slice).await;
    assert_eq!(code, 201, "{created}");
    created["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .to_owned()
}

async fn set_step(client: &Client, path: &str, step: &str) {
    let patch = json!({"metadata": {"labels": {"step": step}}});
    let (code, answer) = client.patch(path, "merge-patch", &patch).await;
    assert_eq!(code, 200, "{answer}");
}

fn summary(event: &Value) -> String {
    let metadata = &event["object"]["metadata"];
    let parts = [&event["type"], &metadata["name"], &metadata["labels"]["step"]];
    parts.map(|part| part.as_str().unwrap_or("-")).join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_list_has_the_usual_objects_in_fewer_bytes() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for name in ["a", "b", "c"] {
        create(&client, name, 100).await;
    }
    for (query, count) in [("step", 3), ("step&limit=2", 2), ("absent", 0)] {
        let path = format!("{ALL}?labelSelector={query}");
        let (plain_bytes, mut plain) = read(&client, &path, &HEADERS[..1]).await;
        let (bytes, shared) = read(&client, &path, &HEADERS).await;
        let items = plain[0]["items"].as_array_mut().unwrap();
        assert_eq!(items.len(), count);
        for item in items {
            (item["kind"], item["apiVersion"]) = ("EndpointSlice".into(), "discovery.k8s.io/v1".into());
        }
        assert_eq!(shared[0]["items"], plain[0]["items"]);
        assert_eq!(shared[0]["metadata"]["continue"].is_string(), count == 2);
        assert!(count == 0 || bytes < plain_bytes / 4, "{bytes} of {plain_bytes}");
    }
    for path in [
        OWN,
        "/api/v1/services",
        "/api/v1/nodes?fieldSelector=metadata.name%3Da",
    ] {
        let response = client.send(Method::GET, path, &HEADERS, "").await;
        assert!(!response.headers().contains_key("content-encoding"), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_watch_omits_only_superseded_changes() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let version = create(&client, "a", 1).await;
    create(&client, "b", 1).await;
    create(&client, "c", 1).await;
    for (name, step) in [
        ("a", "1"),
        ("b", "1"),
        ("a", "2"),
        ("b", "out"),
        ("b", "out2"),
        ("c", "1"),
    ] {
        set_step(&client, &format!("{OWN}/{name}"), step).await;
    }
    assert_eq!(client.delete(&format!("{OWN}/c"), &Value::Null).await.0, 200);
    // This consistent read waits until the cache has the deletion.
    client.get(OWN).await;
    let path =
        format!("{ALL}?watch=true&timeoutSeconds=1&labelSelector=step+in+(0,1,2)&resourceVersion={version}");
    let (_, events) = read(&client, &path, &HEADERS).await;
    assert_eq!(
        Vec::from_iter(events.iter().map(summary)),
        [
            "ADDED b 0",
            "ADDED c 0",
            "MODIFIED a 2",
            "DELETED b 1",
            "DELETED c 1"
        ]
    );
    let (_, all) = read(&client, &path, &HEADERS[..1]).await;
    assert_eq!(all.len(), 8);
    assert!(events.iter().all(|event| all.contains(event)));
}

#[tokio::test(flavor = "multi_thread")]
async fn relevant_change_of_a_node_is_sent_although_an_irrelevant_one_follows() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let (_, created) = client
        .post("/api/v1/nodes", &json!({"metadata": {"name": "a"}}))
        .await;
    set_step(&client, "/api/v1/nodes/a", "1").await;
    let images = json!({"status": {"images": [{"sizeBytes": 1}]}});
    assert_eq!(
        client
            .patch("/api/v1/nodes/a/status", "merge-patch", &images)
            .await
            .0,
        200
    );
    client.get("/api/v1/nodes").await;
    let version = created["metadata"]["resourceVersion"].as_str().unwrap();
    let path = format!("/api/v1/nodes?watch=true&timeoutSeconds=1&resourceVersion={version}");
    let (_, events) = read(&client, &path, &HEADERS).await;
    assert_eq!(Vec::from_iter(events.iter().map(summary)), ["MODIFIED a 1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_event_of_a_shared_watch_is_readable_on_arrival() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    create(&client, "a", 100).await;
    let path = format!(
        "{ALL}?watch=true&labelSelector=step&sendInitialEvents=true&allowWatchBookmarks=true\
         &resourceVersionMatch=NotOlderThan"
    );
    let mut body = client.send(Method::GET, &path, &HEADERS, "").await.into_body();
    let mut decoder = flate2::write::GzDecoder::new(Vec::new());
    let mut next = async || loop {
        if let Some(end) = decoder.get_ref().iter().position(|byte| *byte == b'\n') {
            let line = Vec::from_iter(decoder.get_mut().drain(..=end));
            return summary(&serde_json::from_slice(&line).unwrap());
        }
        decoder.write_all(&next_frame(&mut body).await).unwrap();
        decoder.flush().unwrap();
    };
    assert_eq!([next().await, next().await], ["ADDED a 0", "BOOKMARK - -"]);
    for step in ["1", "2"] {
        set_step(&client, &format!("{OWN}/a"), step).await;
        assert_eq!(next().await, format!("MODIFIED a {step}"));
    }
}
