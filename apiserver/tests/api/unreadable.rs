//! Stored values that are undecryptable, damaged, or written by an earlier release.

use serde_json::{Value, json};

use crate::cluster::{Server, Store};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_objects_are_errors_not_absent() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for (name, value) in [("encrypted", "k8s:enc:aescbc:v1:unknown:x"), ("damaged", "{")] {
        let (key, path) = (
            format!("/registry/secrets/default/{name}"),
            format!("{SECRETS}/{name}"),
        );
        let object = json!({"metadata": {"name": name}});
        client.post(SECRETS, &object).await;
        let original = store.get(&key).await.unwrap();
        let mut watch = client
            .watch(&format!("{SECRETS}?watch=true&labelSelector=a"))
            .await;
        store.put(&key, value.into()).await.unwrap();
        assert_eq!(watch.next().await["object"]["code"], 410);
        let restarted = Server::start(&store).await;
        for client in [&client, &restarted.client().await] {
            for suffix in ["", "?labelSelector=a", "?watch=true", &format!("/{name}")] {
                assert_eq!(client.get(&format!("{SECRETS}{suffix}")).await.0, 500, "{suffix}");
            }
            assert_eq!(client.put(&path, &object).await.0, 500);
            assert_eq!(client.delete(&path, &Value::Null).await.0, 500);
            assert_eq!(client.delete(SECRETS, &Value::Null).await.0, 500);
            assert_eq!(client.get("/api/v1/namespaces/kube-system/secrets").await.0, 200);
        }
        store.put(&key, original).await.unwrap();
        assert_eq!(client.get(SECRETS).await.0, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_concluded_from_the_absence_of_an_unreadable_object() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for key in [
        "pods/default/a",
        "resourcequotas/default/a",
        "apiextensions.k8s.io/customresourcedefinitions/crates.example.com",
    ] {
        store.put(&format!("/registry/{key}"), "{".into()).await.unwrap();
    }
    assert_eq!(
        client.get("/api/v1/pods?fieldSelector=spec.nodeName%3Dn").await.0,
        500
    );
    assert_eq!(client.get("/apis/example.com/v1/crates/a").await.0, 500);
    assert_eq!(
        client.post(SECRETS, &json!({"metadata": {"name": "a"}})).await.0,
        500
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn defaults_reach_objects_stored_without_them() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let stored =
        r#"{"kind":"Secret","apiVersion":"v1","metadata":{"name":"a","namespace":"default","uid":"u"}}"#;
    store
        .put("/registry/secrets/default/a", stored.into())
        .await
        .unwrap();
    let path = format!("{SECRETS}/a");
    let (_, secret) = client.get(&path).await;
    assert_eq!(secret["type"], "Opaque");
    assert_eq!(
        client.put(&path, &secret).await.1,
        secret,
        "the immutable type did not change"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_list_names_every_unreadable_object() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let keys = ["/registry/secrets/default/a", "/registry/secrets/default/b"];
    for key in keys {
        store.put(key, "{".into()).await.unwrap();
    }
    let (_, status) = client.get(SECRETS).await;
    assert_eq!(status["reason"], "StorageReadError");
    let causes = &status["details"]["causes"];
    assert_eq!([&causes[0]["field"], &causes[1]["field"]], keys);
}
