//! `drop=metadata.managedFields` in `Accept`.

use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store, next_frame};

const DROP: &str = ";drop=metadata.managedFields";
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";

async fn open(client: &Client, path: &str, accept: &str) -> Incoming {
    let response = client.send(Method::GET, path, &[("accept", accept)], "").await;
    assert_eq!(response.status(), 200, "{path} as {accept}");
    response.into_body()
}

async fn read(client: &Client, path: &str, accept: &str) -> Value {
    let body = open(client, path, accept).await.collect().await.unwrap();
    serde_json::from_slice(&body.to_bytes()).unwrap()
}

async fn events(mut body: Incoming, count: usize) -> Vec<Value> {
    let mut text = String::new();
    while text.matches('\n').count() < count {
        text.push_str(std::str::from_utf8(&next_frame(&mut body).await).unwrap());
    }
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn stripped(object: &Value) -> Value {
    let mut object = object.clone();
    let removed = object["metadata"]
        .as_object_mut()
        .unwrap()
        .remove("managedFields");
    assert!(removed.is_some(), "{object}");
    object
}

async fn check(client: &Client, collection: &str, object: Value) {
    let path = format!("{collection}/a");
    let (code, created) = client.post(collection, &object).await;
    assert_eq!(code, 201, "{created}");
    let mut watches = Vec::new();
    for whole in ["application/json", METADATA] {
        let short = format!("{whole}{DROP}");
        for path in [path.clone(), format!("{path}?pretty=true")] {
            assert_eq!(
                read(client, &path, &short).await,
                stripped(&read(client, &path, whole).await)
            );
        }
        let as_list = |accept: &str| accept.replace("Metadata;", "MetadataList;");
        assert_eq!(
            read(client, collection, &as_list(&short)).await["items"],
            json!([stripped(
                &read(client, collection, &as_list(whole)).await["items"][0]
            )])
        );
        let watch = format!("{collection}?watch=true");
        watches.push((
            open(client, &watch, whole).await,
            open(client, &watch, &short).await,
        ));
    }
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(client.patch(&path, "merge-patch", &label).await.0, 200);
    assert_eq!(client.delete(&path, &Value::Null).await.0, 200);
    for (whole, short) in watches {
        let mut expected = events(whole, 3).await;
        for event in &mut expected {
            event["object"] = stripped(&event["object"]);
        }
        assert_eq!(events(short, 3).await[..3], expected[..3], "{collection}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn get_list_and_watch_drop_managed_fields_and_nothing_else() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    check(&client, "/api/v1/namespaces/default/pods", pod).await;

    let autoscaler = json!({"metadata": {"name": "a"}, "spec": {"maxReplicas": 2,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}}});
    check(
        &client,
        "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers",
        autoscaler,
    )
    .await;

    let definition = json!({"metadata": {"name": "crates.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "crates", "kind": "Crate"},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}],
    }});
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    assert_eq!(client.post(definitions, &definition).await.0, 201);
    let crates = "/apis/example.com/v1/crates";
    crate::wait::until("the CRD is served", async || client.get(crates).await.0 == 200).await;
    let custom = json!({"apiVersion": "example.com/v1", "kind": "Crate", "metadata": {"name": "a"},
        "data": {"managedFields": [1]}});
    check(&client, crates, custom).await;
}
