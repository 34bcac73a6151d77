//! How definitions go: after their resources, and with nothing else.

use http::StatusCode;
use serde_json::{Value, json};

use crate::cluster::{Server, Store};
use crate::custom_resources::{
    CRONTABS, DEFINITIONS, crontab, define, definition, established, open, redefine, version,
    watch_definitions,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_definition_goes_after_its_resources() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    define(&client, &json!([version("v1", true, &open())])).await;
    let mut held = crontab("held", json!({}));
    held["metadata"]["finalizers"] = json!(["example.com/mine"]);
    for object in [crontab("free", json!({})), held] {
        assert_eq!(client.post(CRONTABS, &object).await.0, StatusCode::CREATED);
    }
    let mut watch = client
        .watch(&format!("{CRONTABS}?watch=true&resourceVersion=0"))
        .await;
    let mut definitions = watch_definitions(&client).await;
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    let (code, gone) = client.delete(&path, &Value::Null).await;
    assert_eq!(code, StatusCode::OK, "{gone}");
    assert_eq!(
        gone["metadata"]["finalizers"],
        json!(["customresourcecleanup.apiextensions.k8s.io"])
    );
    while watch.next().await["type"] != "DELETED" {}
    let (code, refused) = client.post(CRONTABS, &crontab("late", json!({}))).await;
    assert_eq!(code, StatusCode::FORBIDDEN);
    assert_eq!(
        refused["message"],
        "crontabs.stable.example.com is forbidden: create not allowed while custom resource definition is terminating"
    );
    let path = format!("{CRONTABS}/applied?fieldManager=m");
    let (code, applied) = client
        .patch(&path, "apply-patch", &crontab("applied", json!({})))
        .await;
    assert_eq!(code, StatusCode::FORBIDDEN, "{applied}");
    let free = json!({"metadata": {"finalizers": null}});
    let (code, freed) = client
        .patch(&format!("{CRONTABS}/held"), "merge-patch", &free)
        .await;
    assert_eq!(code, StatusCode::OK, "{freed}");
    while definitions.next().await["type"] != "DELETED" {}
    assert_eq!(client.get(CRONTABS).await.0, StatusCode::NOT_FOUND);
    let (_, all) = client.get("/apis").await;
    assert!(!all.to_string().contains("stable.example.com"), "{all}");
    assert!(
        store
            .get("/registry/stable.example.com/crontabs/default/held")
            .await
            .is_none()
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stops_serving_a_resource_once_its_crd_is_reported_deleted() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    for round in 0..40 {
        define(&client, &json!([version("v1", true, &open())])).await;
        let mut definitions = watch_definitions(&client).await;
        assert_eq!(client.delete(&path, &Value::Null).await.0, StatusCode::OK);
        while definitions.next().await["type"] != "DELETED" {}
        let (code, answer) = client.get(CRONTABS).await;
        assert_eq!(code, StatusCode::NOT_FOUND, "round {round}: {answer}");
    }
    server.stop().await;
}

/// A definition may have the name of a built-in resource, here of the definitions themselves.
#[tokio::test(flavor = "multi_thread")]
async fn a_definition_takes_nothing_built_in_with_it() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let versions = json!([version("v1", true, &open())]);
    define(&client, &versions).await;
    let name = "customresourcedefinitions.apiextensions.k8s.io";
    let mut double = definition(&versions);
    double["metadata"]["name"] = name.into();
    double["metadata"]["annotations"] = json!({"api-approved.kubernetes.io": "unapproved"});
    double["spec"]["group"] = "apiextensions.k8s.io".into();
    double["spec"]["names"] = json!({"plural": "customresourcedefinitions", "kind": "Double"});
    let mut watch = watch_definitions(&client).await;
    let (code, made) = client.post(DEFINITIONS, &double).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    while established(&mut watch).await["metadata"]["name"] != name {}
    let path = format!("{DEFINITIONS}/{name}");
    let (code, gone) = client.delete(&path, &Value::Null).await;
    assert_eq!(code, StatusCode::OK, "{gone}");
    while watch.next().await["type"] != "DELETED" {}
    let (code, other) = client
        .get(&format!("{DEFINITIONS}/crontabs.stable.example.com"))
        .await;
    assert_eq!(code, StatusCode::OK, "{other}");
    assert_eq!(other["metadata"].get("deletionTimestamp"), None);
    server.stop().await;
}

/// Two versions, of which one is stored.
fn versions(stored: &str) -> Value {
    json!([
        version("v1", stored == "v1", &open()),
        version("v1beta1", stored == "v1beta1", &open())
    ])
}

/// How migrators bring objects to a newly stored version.
#[tokio::test(flavor = "multi_thread")]
async fn writing_the_same_again_stores_it_in_the_present_version() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    define(&client, &versions("v1beta1")).await;
    let (code, made) = client.post(CRONTABS, &crontab("old", json!({}))).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    redefine(&client, &json!({"spec": {"versions": versions("v1")}})).await;
    let stored_as = async || {
        let key = "/registry/stable.example.com/crontabs/default/old";
        let stored: Value = serde_json::from_slice(&store.get(key).await.unwrap()).unwrap();
        stored["apiVersion"].clone()
    };
    assert_eq!(stored_as().await, "stable.example.com/v1beta1");
    let path = format!("{CRONTABS}/old");
    let (code, same) = client.patch(&path, "merge-patch", &json!({})).await;
    assert_eq!(code, StatusCode::OK, "{same}");
    assert_eq!(stored_as().await, "stable.example.com/v1");
    let (_, again) = client.patch(&path, "merge-patch", &json!({})).await;
    assert_eq!(again, same, "now there is nothing to write");
    server.stop().await;
}

/// While a webhook would have to convert what is stored nobody is told that it is gone: owned objects would follow.
#[tokio::test(flavor = "multi_thread")]
async fn objects_that_cannot_be_converted_are_not_gone() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    define(&client, &versions("v1beta1")).await;
    let (code, made) = client.post(CRONTABS, &crontab("old", json!({}))).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let webhook =
        json!({"clientConfig": {"url": "https://127.0.0.1:1/convert"}, "conversionReviewVersions": ["v1"]});
    let converted = json!({"strategy": "Webhook", "webhook": webhook});
    redefine(
        &client,
        &json!({"spec": {"versions": versions("v1"), "conversion": converted}}),
    )
    .await;
    let old = format!("{CRONTABS}/old");
    for path in [CRONTABS, old.as_str()] {
        let (code, refused) = client.get(path).await;
        assert_eq!(code, StatusCode::INTERNAL_SERVER_ERROR, "{refused}");
    }
    let mut definitions = watch_definitions(&client).await;
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    assert_eq!(client.delete(&path, &Value::Null).await.0, StatusCode::OK);
    while definitions.next().await["type"] != "DELETED" {}
    let left = store
        .get("/registry/stable.example.com/crontabs/default/old")
        .await;
    assert!(left.is_none(), "what could not be read went with the definition");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_definitions_made_at_once_one_gets_the_name_they_share() {
    let store = Store::start().await;
    let plurals = ["ducks", "geese", "swans"];
    for plural in plurals {
        let mut one = definition(&json!([version("v1", true, &open())]));
        let name = format!("{plural}.stable.example.com");
        one["metadata"] = json!({"name": name, "uid": plural, "creationTimestamp": "2026-01-01T00:00:00Z"});
        one["spec"]["names"] =
            json!({"plural": plural, "singular": plural, "kind": "Bird", "listKind": "BirdList"});
        let key = format!("/registry/apiextensions.k8s.io/customresourcedefinitions/{name}");
        store.put(&key, one.to_string().into()).await.unwrap();
    }
    let server = Server::start(&store).await;
    let client = server.client().await;
    let mut watch = watch_definitions(&client).await;
    established(&mut watch).await;
    let is_named = |one: &Value| {
        let conditions = one["status"]["conditions"].as_array().into_iter().flatten();
        let names = conditions.filter(|condition| condition["type"] == "NamesAccepted");
        names.map(|condition| condition["status"] == "True").next()
    };
    let mut named = std::collections::BTreeMap::new();
    let mut watch = watch_definitions(&client).await;
    while named.len() < plurals.len() {
        let one = watch.next().await["object"].take();
        if let Some(is_named) = is_named(&one) {
            named.insert(one["metadata"]["name"].to_string(), is_named);
        }
    }
    assert_eq!(named.values().filter(|named| **named).count(), 1, "{named:?}");
    server.stop().await;
}
