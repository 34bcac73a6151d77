//! A WatchList is compressed for a client that accepts gzip.

use std::io::Write;

use flate2::write::GzDecoder;
use http::Method;
use serde_json::json;

use crate::cluster::{Server, Store, next_frame};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test(flavor = "multi_thread")]
async fn compresses_a_watch_list_and_no_other_watch() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let large = json!({"metadata": {"name": "large"}, "data": {"a": "text ".repeat(40_000)}});
    assert_eq!(client.post(MAPS, &large).await.0, 201);
    let plain = format!("{MAPS}?watch=true&allowWatchBookmarks=true");
    let watch_list = format!("{plain}&sendInitialEvents=true&resourceVersionMatch=NotOlderThan");
    let gzip = [("accept-encoding", "gzip")];
    for (path, headers) in [(&plain, &gzip[..]), (&watch_list, &[])] {
        let response = client.send(Method::GET, path, headers, "").await;
        assert_eq!(response.headers().get("content-encoding"), None, "{path}");
    }
    let response = client.send(Method::GET, &watch_list, &gzip, "").await;
    assert_eq!(response.headers()["content-encoding"], "gzip");
    let (mut body, mut decoder) = (response.into_body(), GzDecoder::new(Vec::new()));
    let mut read_until = async |text: &str| {
        let mut received = 0;
        while !String::from_utf8_lossy(decoder.get_ref()).contains(text) {
            let bytes = next_frame(&mut body).await;
            received += bytes.len();
            decoder.write_all(&bytes).unwrap();
            decoder.flush().unwrap();
        }
        received
    };
    assert!(read_until("k8s.io/initial-events-end").await < 20_000);
    client.post(MAPS, &json!({"metadata": {"name": "later"}})).await;
    read_until(r#""name":"later""#).await;
}
