//! A separator in a client's text stays text: it names no other field, object or API group.

use http::{Method, StatusCode};
use serde_json::{Value, json};

use crate::cluster::{Server, Store};
use crate::custom_resources::{define, open, version};
use crate::rights::{JSON, ask, grant, start};

#[tokio::test(flavor = "multi_thread")]
async fn field_value_cannot_forge_another_field() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let account = json!({"metadata": {"name": "default"}});
    client
        .post("/api/v1/namespaces/default/serviceaccounts", &account)
        .await;
    let pods = "/api/v1/namespaces/default/pods";
    for (name, scheduler) in [
        ("a", "x\0spec.nodeName=n1"),
        ("b", "x\0status.phase=Succeeded"),
        ("c", "x\0\u{ff}"),
    ] {
        let spec = json!({"schedulerName": scheduler, "containers": [{"name": "c", "image": "i"}]});
        let (code, pod) = client
            .post(pods, &json!({"metadata": {"name": name}, "spec": spec}))
            .await;
        assert_eq!(code, StatusCode::CREATED, "{pod}");
    }
    for (selector, expected) in [
        ("spec.nodeName=n1", 0),
        ("status.phase!=Succeeded", 3),
        ("spec.schedulerName=x", 0),
        ("spec.schedulerName=x%00%C3%BF", 1),
    ] {
        let (_, list) = client.get(&format!("{pods}?fieldSelector={selector}")).await;
        assert_eq!(list["items"].as_array().unwrap().len(), expected, "{selector}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn escaped_comma_does_not_authorize_a_collection_by_name() {
    let store = Store::start().await;
    let server = start(&store).await;
    let client = server.client().await;
    let verbs = ["list", "deletecollection"];
    let rules =
        json!([{"apiGroups": [""], "resources": ["secrets"], "resourceNames": ["s"], "verbs": verbs}]);
    grant(&client, "cy", &json!({"kind": "Role", "name": "one"}), rules).await;
    for (method, selector, expected) in [
        (Method::GET, "metadata.name=s", 200),
        (Method::GET, "type!=x,metadata.name==s", 200),
        (Method::GET, "type!=x%5C,metadata.name=s", 403),
        (Method::GET, "type!=x%5C,metadata.name%5C=s", 403),
        (Method::DELETE, "type!=x%5C,metadata.name=s", 403),
    ] {
        let path = format!("/api/v1/namespaces/a/secrets?fieldSelector={selector}");
        let code = ask(&client, "cy", method, &path, JSON, Value::Null).await;
        assert_eq!(code, expected, "{selector}");
    }
    server.stop().await;
}

/// Otherwise, a role for all resources of one group would cover the groups below its domain.
#[tokio::test(flavor = "multi_thread")]
async fn custom_resource_is_not_served_in_a_parent_domain() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    define(&client, &json!([version("v1", true, &open())])).await;
    for (path, expected) in [
        ("/apis/stable.example.com/v1/crontabs", 200),
        ("/apis/example.com/v1/crontabs.stable", 404),
        ("/apis/com/v1/crontabs.stable.example", 404),
    ] {
        assert_eq!(client.get(path).await.0, expected, "{path}");
    }
    server.stop().await;
}
