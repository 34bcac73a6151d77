//! Many clients at once that ask for nothing, or do not read what they asked for: others are served, memory is bounded,
//! and who comes too late is told.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use keelson_base::{any_server_config, files};
use kube_apiserver::limits::{FILES_RESERVED, FRAME_BYTES, GATHERED_BYTES_MAX, IDLE_TIMEOUT};
use serde_json::{Value, json};

use crate::cluster::{Client, Lines, Store, connect};
use crate::program::Program;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TEMPLATES: &str = "/api/v1/namespaces/default/podtemplates";

const IDLE_CONNECTIONS: usize = 10_000;
const IDLE_WATCHES: usize = 10_000;
/// Watches on one connection.
const STREAMS: usize = 500;
/// Connections and watches that are being opened at one time.
const AT_A_TIME: usize = 64;
/// Memory that one of each may cost, in an unoptimised build.
const CONNECTION_BYTES_MAX: usize = 32 << 10;
const WATCH_BYTES_MAX: usize = 24 << 10;
/// How long others may wait for an answer meanwhile, on a busy machine.
const ANSWER: Duration = Duration::from_secs(2);

/// A new client creates, reads and deletes an object.
async fn served(server: &Program) {
    let began = Instant::now();
    let client = server.client().await;
    let (code, made) = client.post(MAPS, &json!({"metadata": {"name": "other"}})).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let path = format!("{MAPS}/other");
    assert_eq!(client.get(&path).await.0, StatusCode::OK);
    assert_eq!(client.delete(&path, &Value::Null).await.0, StatusCode::OK);
    let took = began.elapsed();
    assert!(took < 4 * ANSWER, "four answers took {took:?}");
}

/// Watches of what nobody writes, many to a connection.
async fn watches(server: &Program) -> Vec<Lines> {
    let clients: Vec<Client> = futures::stream::iter(0..IDLE_WATCHES.div_ceil(STREAMS))
        .then(|_| server.client())
        .collect()
        .await;
    let path = format!("{TEMPLATES}?watch=true");
    let opening = (0..IDLE_WATCHES).map(|number| clients[number % clients.len()].watch(&path));
    futures::stream::iter(opening)
        .buffer_unordered(AT_A_TIME)
        .collect()
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_idle_connections_and_watches_keep_nobody_out() {
    let store = Store::start().await;
    let files = files::raise_limit();
    assert!(
        files > IDLE_CONNECTIONS + 1_000,
        "this test may open only {files} files"
    );
    let server = Program::start(&store, files).await;
    served(&server).await;
    let before = server.resident();
    let began = Instant::now();
    // Ten thousand times a certificate would be checked for nothing.
    let config = Arc::new(any_server_config(None).unwrap());
    let idle: Vec<_> =
        futures::stream::iter((0..IDLE_CONNECTIONS).map(|_| connect(server.address, config.clone())))
            .buffer_unordered(AT_A_TIME)
            .collect()
            .await;
    // On a machine too slow for that, the first are closed for being idle before the last is open.
    let open = server.files().min(IDLE_CONNECTIONS);
    assert!(
        open == IDLE_CONNECTIONS || began.elapsed() > IDLE_TIMEOUT,
        "only {open} are open"
    );
    served(&server).await;
    let with_idle = server.resident();
    let grown = with_idle.saturating_sub(before) / open;
    assert!(
        grown < CONNECTION_BYTES_MAX,
        "{grown} bytes for each idle connection"
    );
    let mut watches = watches(&server).await;
    served(&server).await;
    let grown = server.resident().saturating_sub(with_idle) / IDLE_WATCHES;
    assert!(grown < WATCH_BYTES_MAX, "{grown} bytes for each idle watch");
    // They are no less alive for having waited.
    let template = json!({"metadata": {"name": "seen"},
        "template": {"spec": {"containers": [{"name": "a", "image": "b"}]}}});
    let (code, made) = server.client().await.post(TEMPLATES, &template).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    for watch in &mut watches {
        assert_eq!(watch.next().await["object"]["metadata"]["name"], "seen");
    }
    drop(idle);
}

#[tokio::test(flavor = "multi_thread")]
async fn source_that_fills_the_port_receives_429_and_others_are_served() {
    const PLACES: usize = 40;
    let store = Store::start().await;
    let server = Program::start(&store, FILES_RESERVED + PLACES).await;
    let mut served = Vec::new();
    let refused = loop {
        let client = server.client().await;
        let (code, answer) = client.get(MAPS).await;
        if code != StatusCode::OK {
            break answer;
        }
        // An idle connection would be evicted.
        let watch = client.watch(&format!("{MAPS}?watch=true")).await;
        served.push((client, watch));
        assert!(served.len() <= PLACES, "served beyond the limit");
    };
    assert_eq!(
        (&refused["kind"], &refused["code"], &refused["reason"]),
        (&json!("Status"), &json!(429), &json!("TooManyRequests")),
        "{refused}"
    );
    assert!(
        refused["message"]
            .as_str()
            .unwrap()
            .contains(&format!("the limit of {PLACES} is reached")),
        "{refused}"
    );
    assert_eq!(
        served[0].0.get(MAPS).await.0,
        StatusCode::OK,
        "who is in is served"
    );
    let other = tokio::process::Command::new("curl")
        .args(["-sk", "--noproxy", "*", "--interface", "127.0.0.2"])
        .arg(format!("https://{}/livez", server.address))
        .output();
    assert_eq!(String::from_utf8(other.await.unwrap().stdout).unwrap(), "ok");
    drop(served);
    let deadline = Instant::now() + 10 * ANSWER;
    while server.client().await.get(MAPS).await.0 != StatusCode::OK {
        assert!(
            Instant::now() < deadline,
            "there is no room although others have gone"
        );
    }
}

/// Objects whose list is many times as long as what one reader may hold.
fn maps() -> impl Iterator<Item = (String, Bytes)> {
    (0..1_000).map(|number| {
        let name = format!("map-{number}");
        let metadata = json!({"name": name, "namespace": "default", "uid": name,
            "creationTimestamp": "2026-01-01T00:00:00Z"});
        let data = json!({"text": number.to_string().repeat(3_000)});
        let map = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": metadata, "data": data});
        (
            format!("/registry/configmaps/default/{name}"),
            map.to_string().into(),
        )
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_stops_holds_a_frame_and_not_its_list() {
    const READERS: usize = 50;
    let store = Store::start().await;
    store.put_all(maps()).await.unwrap();
    let server = Program::start(&store, files::raise_limit()).await;
    for (accept, query) in [
        ("application/json", ""),
        ("application/json", "?pretty=true"),
        ("application/yaml", ""),
        ("application/vnd.kubernetes.protobuf", ""),
        (
            "application/json;as=Table;v=v1;g=meta.k8s.io",
            "?includeObject=Object",
        ),
    ] {
        let path = format!("{MAPS}{query}");
        let mut readers = Vec::new();
        let mut before = 0;
        for number in 0..=READERS {
            let client = server.slow_client().await;
            let response = client.send(Method::GET, &path, &[("accept", accept)], "").await;
            assert_eq!(response.status(), StatusCode::OK);
            let mut body = response.into_body();
            let frame = body.frame().await.unwrap().unwrap();
            assert!(frame.into_data().is_ok_and(|data| !data.is_empty()));
            readers.push((client, body));
            if number == 0 {
                // The first makes what all share.
                before = server.resident();
            }
        }
        let held = server.resident().saturating_sub(before) / READERS;
        assert!(
            held < FRAME_BYTES + 2 * GATHERED_BYTES_MAX,
            "{accept}{query}: {held} bytes for each reader"
        );
    }
    served(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_an_old_list_costs_no_more_than_a_page() {
    const READERS: usize = 100;
    /// Of the whole list it would be ten times as much.
    const PAGE_BYTES_MAX: usize = 1 << 20;
    let store = Store::start().await;
    let then = store.put_all(maps()).await.unwrap();
    // So much has changed since that the server's window does not reach back.
    store.put_all(maps()).await.unwrap();
    let server = Program::start(&store, files::raise_limit()).await;
    let before = server.resident_max();
    let path = format!("{MAPS}?resourceVersion={then}&resourceVersionMatch=Exact&limit=2");
    let clients: Vec<Client> = futures::stream::iter(0..READERS)
        .then(|_| server.client())
        .collect()
        .await;
    let answers = futures::future::join_all(clients.iter().map(|client| client.get(&path))).await;
    for (code, list) in answers {
        assert_eq!(code, StatusCode::OK, "{list}");
        assert_eq!(list["metadata"]["remainingItemCount"], 998);
    }
    let held = server.resident_max().saturating_sub(before) / READERS;
    assert!(held < PAGE_BYTES_MAX, "{held} bytes for each reader");
}
