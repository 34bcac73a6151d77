//! Tables and object metadata in `meta.k8s.io/v1beta1`.

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use keelson_schema::protobuf;
use serde_json::Value;

use crate::cluster::{Client, Server, Store};

const BETA: &str = "meta.k8s.io/v1beta1";
const ALL: &str = "/api/v1/namespaces?fieldSelector=metadata.name%3Ddefault";
const ONE: &str = "/api/v1/namespaces/default";

async fn get(client: &Client, path: &str, media_type: &str, kind: &str) -> Bytes {
    let accept = format!("application/{media_type};as={kind};g=meta.k8s.io;v=v1beta1");
    let response = client
        .send(Method::GET, path, &[("accept", accept.as_str())], "")
        .await;
    response.into_body().collect().await.unwrap().to_bytes()
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_tables_and_metadata_in_the_requested_version() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let watch = format!("{ALL}&watch=true&timeoutSeconds=1");
    for (path, kind, objects) in [
        (ONE, "PartialObjectMetadata", ["", ""]),
        (ONE, "Table", ["", "/rows/0/object"]),
        (ALL, "PartialObjectMetadataList", ["", "/items/0"]),
        (ALL, "Table", ["", "/rows/0/object"]),
        (watch.as_str(), "PartialObjectMetadata", ["/object", "/object"]),
        (watch.as_str(), "Table", ["/object", "/object/rows/0/object"]),
    ] {
        let body: Value = serde_json::from_slice(&get(&client, path, "json", kind).await).unwrap();
        for object in objects {
            assert_eq!(
                body.pointer(object).unwrap()["apiVersion"],
                BETA,
                "{path}: {body}"
            );
        }
    }
    let one = get(&client, ONE, "vnd.kubernetes.protobuf", "PartialObjectMetadata").await;
    assert_eq!(protobuf::decode(&one).unwrap()["apiVersion"], BETA);
    let list = get(
        &client,
        ALL,
        "vnd.kubernetes.protobuf",
        "PartialObjectMetadataList",
    )
    .await;
    let (kind, raw) = protobuf::unframe(&list).unwrap();
    assert_eq!(kind.api_version(), BETA);
    assert_eq!(raw[0] >> 3, 2, "the list's metadata are field 2");
    server.stop().await;
}
