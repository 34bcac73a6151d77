//! The metric series of a CRD or a webhook end with it.

use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::cluster::{Server, Store};
use crate::hook::Hook;
use crate::wait::until;
use crate::webhooks::{configuration, register};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CRATES: &str = "/apis/freight.example/v1/crates";
const WEBHOOK: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/freight";

#[tokio::test(flavor = "multi_thread")]
async fn deleted_crds_and_webhooks_leave_no_series() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object"}}});
    let definition = json!({"metadata": {"name": "crates.freight.example"}, "spec": {"group": "freight.example",
        "scope": "Cluster", "names": {"plural": "crates", "kind": "Crate"}, "versions": [version]}});
    assert_eq!(client.post(DEFINITIONS, &definition).await.0, 201);
    let object = json!({"apiVersion": "freight.example/v1", "kind": "Crate", "metadata": {"name": "a"}});
    until("the CRD is served", async || {
        client.post(CRATES, &object).await.0 == 201
    })
    .await;
    client.watch(&format!("{CRATES}?watch=true")).await.next().await;
    let webhook = configuration("freight", hook.at("deny"), "secrets", json!({}));
    register(&client, "validating", &webhook).await;
    let secret = json!({"metadata": {"name": "a"}});
    client.post("/api/v1/namespaces/default/secrets", &secret).await;
    let series = async |name: &str| -> Vec<String> {
        let body = client
            .send(Method::GET, "/metrics", &[], "")
            .await
            .collect()
            .await;
        let text = String::from_utf8(body.unwrap().to_bytes().into()).unwrap();
        text.lines()
            .filter(|line| line.contains(name))
            .map(str::to_owned)
            .collect()
    };
    let before = series("freight").await;
    for family in [
        "apiserver_request_total",
        "etcd_requests",
        "apiserver_watch_events",
        "apiserver_admission_webhook",
    ] {
        assert!(before.iter().any(|line| line.starts_with(family)), "{family}");
    }

    let path = format!("{DEFINITIONS}/crates.freight.example");
    for path in [WEBHOOK, &path] {
        assert_eq!(client.delete(path, &Value::Null).await.0, 200);
    }
    until("the CRD is gone", async || client.get(CRATES).await.0 == 404).await;
    assert_eq!(series("freight").await, [""; 0]);
    assert!(!series(r#"resource="secrets""#).await.is_empty());
}
