//! A user's rights are asked for everything a request does, whatever its path and method.

use http::{Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store, next_frame};

pub const JSON: &str = "application/json";
const APPLY: &str = "application/apply-patch+yaml";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/a";

/// A request of the user whose token is their name.
pub async fn ask(
    client: &Client,
    user: &str,
    method: Method,
    path: &str,
    kind: &str,
    body: Value,
) -> StatusCode {
    let token = format!("Bearer {user}");
    let headers = [("authorization", &*token), ("content-type", kind)];
    let answer = client.send(method, path, &headers, body.to_string()).await;
    let code = answer.status();
    answer.into_body().collect().await.unwrap();
    code
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

/// Grants a user a role in the namespace `a`.
pub async fn grant(client: &Client, user: &str, role: &Value, rules: Value) {
    let (kind, name) = (role["kind"].as_str().unwrap(), role["name"].as_str().unwrap());
    if kind == "Role" {
        let role = json!({"metadata": {"name": name}, "rules": rules});
        let made = ask(client, "root", Method::POST, &format!("{RBAC}/roles"), JSON, role).await;
        assert_eq!(made, StatusCode::CREATED);
    }
    let binding = json!({
        "metadata": {"name": user},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": name},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": user}],
    });
    let path = format!("{RBAC}/rolebindings");
    let made = ask(client, "root", Method::POST, &path, JSON, binding).await;
    assert_eq!(made, StatusCode::CREATED);
}

/// A server on which ann has every right in the namespace `a`, and ben few.
pub async fn start(store: &Store) -> Server {
    let users = tempfile::tempdir().unwrap();
    let file = users.path().join("tokens");
    std::fs::write(
        &file,
        "root,root,1,system:masters\nann,ann,2\nben,ben,3\ncy,cy,4\n",
    )
    .unwrap();
    let flags = [
        "--authorization-mode=RBAC".to_owned(),
        format!("--token-auth-file={}", file.display()),
    ];
    let server = Server::start_with(store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    for (path, name) in [
        ("/api/v1/namespaces", "a"),
        ("/api/v1/namespaces", "b"),
        ("/api/v1/namespaces/a/secrets", "s"),
        ("/api/v1/namespaces/a/secrets", "t"),
        ("/api/v1/namespaces/a/configmaps", "old"),
    ] {
        let made = ask(&client, "root", Method::POST, path, JSON, named(name)).await;
        assert_eq!(made, StatusCode::CREATED, "{name}");
    }
    // Everything in `a`, and nothing elsewhere.
    let everything = json!({"kind": "ClusterRole", "name": "cluster-admin"});
    grant(&client, "ann", &everything, Value::Null).await;
    let rules = json!([
        {"apiGroups": [""], "resources": ["secrets"], "resourceNames": ["s"], "verbs": ["watch"]},
        {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get", "patch"]},
        {"apiGroups": [""], "resources": ["pods/exec"], "verbs": ["get"]},
    ]);
    grant(&client, "ben", &json!({"kind": "Role", "name": "some"}), rules).await;
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_end_where_they_were_given() {
    let store = Store::start().await;
    let server = start(&store).await;
    let client = server.client().await;
    let map = |name: &str| {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name},
            "data": {"a": "b"}})
    };
    let apply = |name: &str| format!("/api/v1/namespaces/a/configmaps/{name}?fieldManager=ben");
    let reviews = "/apis/authentication.k8s.io/v1/namespaces/a/tokenreviews";
    let exec = "/api/v1/namespaces/a/pods/none/exec?command=sh&stdout=true";
    for (user, method, path, kind, body, expected) in [
        (
            "ann",
            Method::DELETE,
            "/api/v1/namespaces/a/namespaces/b",
            JSON,
            Value::Null,
            404,
        ),
        (
            "ann",
            Method::GET,
            "/api/v1/namespaces/a/namespaces",
            JSON,
            Value::Null,
            404,
        ),
        ("ann", Method::GET, "/api/v1/namespaces/a", JSON, Value::Null, 200),
        ("ann", Method::POST, "/api/v1/namespaces/a", JSON, named("c"), 405),
        (
            "ann",
            Method::POST,
            reviews,
            JSON,
            json!({"spec": {"token": "ben"}}),
            404,
        ),
        (
            "root",
            Method::GET,
            "/api/v1/namespaces/b",
            JSON,
            Value::Null,
            200,
        ),
        ("ben", Method::PATCH, &*apply("new"), APPLY, map("new"), 403),
        ("ben", Method::PATCH, &*apply("old"), APPLY, map("old"), 200),
        ("ben", Method::GET, exec, JSON, Value::Null, 403),
        ("ann", Method::GET, exec, JSON, Value::Null, 404),
    ] {
        let code = ask(&client, user, method.clone(), path, kind, body).await;
        assert_eq!(code.as_u16(), expected, "{user}: {method} {path}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_one_name_sends_one_object() {
    let store = Store::start().await;
    let server = start(&store).await;
    let client = server.client().await;
    let watch = "/api/v1/watch/namespaces/a/secrets/s";
    let answer = client
        .send(Method::GET, watch, &[("authorization", "Bearer ben")], "")
        .await;
    assert_eq!(answer.status(), StatusCode::OK);
    let mut body = answer.into_body();
    let first = next_frame(&mut body).await;
    for name in ["t", "s"] {
        let path = format!("/api/v1/namespaces/a/secrets/{name}");
        let patch = json!({"metadata": {"labels": {"changed": "yes"}}});
        let kind = "application/merge-patch+json";
        let changed = ask(&client, "root", Method::PATCH, &path, kind, patch).await;
        assert_eq!(changed, StatusCode::OK);
    }
    let second = next_frame(&mut body).await;
    for events in [first, second] {
        for event in events
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
        {
            let event: Value = serde_json::from_slice(event).unwrap();
            assert_eq!(event["object"]["metadata"]["name"], "s", "{event}");
        }
    }
    drop(body);
    server.stop().await;
}
