//! Kinds whose names have no length rule of their own. Every object must be reachable by a URL.

use http::StatusCode;
use serde_json::{Value, json};

use crate::cluster::{Server, Store};

const NAME_BYTES_MAX: usize = 16 * 1024;

fn collections() -> [(&'static str, Value); 4] {
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"});
    [
        ("/apis/rbac.authorization.k8s.io/v1/clusterroles", json!({})),
        (
            "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings",
            json!({"roleRef": role}),
        ),
        (
            "/apis/policy/v1/namespaces/default/poddisruptionbudgets",
            json!({}),
        ),
        (
            "/api/v1/namespaces/default/events",
            json!({"involvedObject": {"namespace": "default"}}),
        ),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn accepts_only_names_that_fit_a_url() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for (collection, mut object) in collections() {
        object["metadata"]["name"] = "?".repeat(NAME_BYTES_MAX).into();
        let (code, _) = client.post(collection, &object).await;
        assert_eq!(code, StatusCode::CREATED, "{collection}");
        let path = format!("{collection}/{}", "%3F".repeat(NAME_BYTES_MAX));
        let (code, _) = client.delete(&path, &json!({})).await;
        assert_eq!(code, StatusCode::OK, "{collection}");

        object["metadata"]["name"] = "z".repeat(NAME_BYTES_MAX + 1).into();
        let (code, refusal) = client.post(collection, &object).await;
        assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY, "{collection}");
        let cause = json!({
            "reason": "FieldValueTooLong",
            "field": "metadata.name",
            "message": "Too long: may not be more than 16384 bytes",
        });
        assert_eq!(refusal["details"]["causes"], json!([cause]), "{collection}");
    }
    server.stop().await;
}
