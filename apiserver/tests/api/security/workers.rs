//! Extensions that confine workers: pod summaries and revoked identities. Upstream's server has neither.

use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use super::server::{Files, OURS, RBAC, Secured, eventually};
use crate::cluster::Store;

const PODS: &str = "/api/v1/namespaces/default/pods";

fn pod(name: &str, node: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"app": "visible"}, "annotations": {"note": "hidden"}},
        "spec": {"nodeName": node, "containers": [{
            "name": "c", "image": "i", "args": ["hidden"], "env": [{"name": "hidden", "value": "hidden"}],
            "ports": [{"name": "web", "containerPort": 80}],
        }]},
    })
}

#[tokio::test]
async fn summary_groups_see_no_pod_environments() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start_program(OURS.as_ref(), &store.url, &files, "--authorization-mode=RBAC").await;
    let rules = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list", "watch"]}]);
    server.grant("ann", rules).await;
    let first = server.create(PODS, pod("a", "n1")).await;
    server.create(PODS, pod("b", "n2")).await;
    server.delete(&format!("{PODS}/b?gracePeriodSeconds=0")).await;
    server.create(PODS, pod("c", "n2")).await;
    eventually("the role applies", async || {
        server.get("ann", PODS).await.code == 200
    })
    .await;
    let read = async |accept: &str, query: &str| {
        let headers = [
            ("impersonate-user", "ann"),
            ("impersonate-group", "second-addon"),
            ("accept", accept),
        ];
        server
            .send(
                "root",
                Method::GET,
                &format!("{PODS}{query}"),
                &headers,
                &Value::Null,
            )
            .await
    };
    let version = first["metadata"]["resourceVersion"].as_str().unwrap();
    let resumed = format!("?watch=1&timeoutSeconds=1&resourceVersion={version}");
    let formats = [
        "application/json",
        "application/vnd.kubernetes.protobuf",
        "application/json;as=Table;g=meta.k8s.io;v=v1",
    ];
    let queries = ["", "/a", "?watch=1&timeoutSeconds=1", &resumed];
    let checks = formats
        .iter()
        .flat_map(|accept| queries.map(|query| (accept, query)))
        .map(async |(accept, query)| {
            let text = read(accept, query).await.text;
            assert!(
                text.contains("visible") && !text.contains("hidden"),
                "{accept} {query}: {text}"
            );
        });
    futures::future::join_all(checks).await;
    // The owner's watch covers the same events, whose encodings are cached.
    assert!(
        server
            .get("ann", &format!("{PODS}{resumed}"))
            .await
            .text
            .contains("hidden")
    );
    let events = read(formats[0], &resumed).await.text;
    assert!(
        events.contains("DELETED") && !events.contains("hidden"),
        "{events}"
    );
    let selected = read(formats[0], "?fieldSelector=spec.nodeName%3Dn1").await.json;
    let [summary] = &selected["items"].as_array().unwrap()[..] else {
        panic!("{selected}")
    };
    assert_eq!(summary["metadata"]["resourceVersion"], version);
    assert_eq!(summary["spec"]["containers"][0]["ports"][0]["name"], "web");
}

#[tokio::test]
async fn revoked_node_is_denied_and_its_watch_ends() {
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start_program(
        OURS.as_ref(),
        &store.url,
        &files,
        "--authorization-mode=Node,RBAC",
    )
    .await;
    let (path, token) = (
        format!("{SERVICES}?watch=1&timeoutSeconds=60"),
        [("authorization", "Bearer node")],
    );
    let watch = server
        .client
        .send(Method::GET, &path, &token, String::new())
        .await;
    assert_eq!(watch.status(), 200);
    let binding = json!({
        "metadata": {"name": "expelled"}, "roleRef": {"kind": "ClusterRole", "name": "keelson:revoked"},
        "subjects": [{"kind": "User", "name": "system:node:n1"}, {"kind": "User", "name": "ann"}],
    });
    server
        .create(&format!("{RBAC}/clusterrolebindings"), binding)
        .await;
    eventually("the node is denied", async || {
        server.get("node", SERVICES).await.text.contains("expelled")
    })
    .await;
    assert_eq!(server.get("ann", "/version").await.code, 200);
    server
        .create(
            SERVICES,
            json!({"metadata": {"name": "later"}, "spec": {"ports": [{"port": 80}]}}),
        )
        .await;
    let seen = watch.into_body().collect().await.unwrap().to_bytes();
    assert!(!String::from_utf8_lossy(&seen).contains("later"));
    server
        .delete(&format!("{RBAC}/clusterrolebindings/expelled"))
        .await;
    eventually("the node is allowed again", async || {
        server.get("node", SERVICES).await.code == 200
    })
    .await;
}
