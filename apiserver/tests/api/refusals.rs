//! Which answer a faulty or unusual request gets.

use http::{Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::cluster::{Server, Store};
use crate::custom_resources::{CRONTABS, DEFINITIONS, crontab, define, open, version};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn assert_refused((code, status): (StatusCode, Value), expected: u16, text: &str) {
    assert_eq!(code.as_u16(), expected, "{status}");
    assert!(status["message"].as_str().unwrap().contains(text), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_json_patch_errors_by_operation() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    client.post(MAPS, &json!({"metadata": {"name": "a"}})).await;
    let patch =
        r#"[{"op":"add","path":"/data","value":{},"x":1},{"op":"remove","op":"remove","path":"/data"}]"#;
    let path = format!("{MAPS}/a?fieldValidation=Strict");
    let headers = [("content-type", "application/json-patch+json")];
    let response = client.send(Method::PATCH, &path, &headers, patch).await;
    let code = response.status();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let text = r#"json patch unknown field "[0].x", json patch duplicate field "[1].op""#;
    assert_refused((code, serde_json::from_slice(&body).unwrap()), 422, text);
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_list_options_before_the_resource_version() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let token = "eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6MSwic3RhcnQiOiJhXHUwMDAwIn0";
    for (option, value, code, text) in [
        ("resourceVersionMatch", "Near", 422, "Unsupported value"),
        ("continue", "x", 400, "continue key is not valid"),
        ("continue", token, 400, "not allowed when using continue"),
    ] {
        let answer = client
            .get(&format!("{MAPS}?resourceVersion=x&{option}={value}"))
            .await;
        assert_refused(answer, code, text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ignores_the_limit_at_resource_version_zero() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for name in ["a", "b"] {
        client
            .post(MAPS, &json!({"metadata": {"name": name, "labels": {"a": "b"}}}))
            .await;
    }
    // The first list also waits until the cache holds both.
    for (version, count) in [("", 1), ("0", 2)] {
        let (_, list) = client
            .get(&format!(
                "{MAPS}?labelSelector=a&limit=1&resourceVersion={version}"
            ))
            .await;
        assert_eq!(list["items"].as_array().unwrap().len(), count, "{list}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn finds_no_custom_collection_to_write_without_a_namespace() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    define(&client, &json!([version("v1", true, &open())])).await;
    let path = "/apis/stable.example.com/v1/crontabs";
    assert_eq!(client.get(path).await.0, StatusCode::OK);
    assert_eq!(client.post(path, &json!({})).await.0, StatusCode::NOT_FOUND);
    assert_eq!(client.delete(path, &json!({})).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_include_object_only_for_tables() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let path = format!("{MAPS}?includeObject=All");
    assert_eq!(client.get(&path).await.0, StatusCode::OK);
    let headers = [("accept", "application/json;as=Table;g=meta.k8s.io;v=v1")];
    let response = client.send(Method::GET, &path, &headers, "").await;
    assert_eq!(response.status(), StatusCode::BAD_REQUEST);
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_custom_resource_of_another_type() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    define(&client, &json!([version("v1", true, &open())])).await;
    let object = |version: &str, kind: &str| {
        let api_version = format!("stable.example.com/{version}");
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}})
    };
    let answer = client.post(CRONTABS, &object("v2", "CronTab")).await;
    assert_refused(answer, 400, "does not match the expected API version");
    let answer = client.post(CRONTABS, &object("v1", "Other")).await;
    assert_refused(answer, 422, r#"Other.stable.example.com "a" is invalid: kind: "#);
    client.post(CRONTABS, &object("v1", "CronTab")).await;
    let answer = client
        .patch(&format!("{CRONTABS}/a"), "merge-patch", &object("v2", "CronTab"))
        .await;
    assert_refused(answer, 422, "must be stable.example.com/v1");
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_a_field_written_right_after_its_crd_gained_it() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let versions = |field: &str| {
        let spec = json!({"type": "object", "properties": {field: {"type": "integer"}}});
        let schema = json!({"type": "object", "properties": {"spec": spec}});
        json!([version("v1", true, &schema)])
    };
    define(&client, &versions("first")).await;
    let definition = format!("{DEFINITIONS}/crontabs.stable.example.com");
    for round in 0..20 {
        let field = format!("f{round}");
        let patch = json!({"spec": {"versions": versions(&field)}});
        client.patch(&definition, "merge-patch", &patch).await;
        // This read waits until the server's cache has the change.
        client.get(&definition).await;
        let spec = json!({field.as_str(): 1});
        let (_, created) = client.post(CRONTABS, &crontab(&field, spec.clone())).await;
        assert_eq!(created["spec"], spec, "{created}");
    }
}
