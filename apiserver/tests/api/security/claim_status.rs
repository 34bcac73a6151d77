//! Permissions for the parts of a ResourceClaim's status.

use http::Method;
use serde_json::json;

use super::server::{Files, Secured, eventually};
use crate::cluster::Store;

const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";

#[tokio::test]
async fn invalid_status_also_names_the_missing_permission() {
    // The reference release has no such permissions.
    if std::env::var_os("KEELSON_TEST_UPSTREAM").is_some() {
        return;
    }
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "--authorization-mode=RBAC").await;
    let rule = json!({"apiGroups": ["resource.k8s.io"], "resources": ["resourceclaims/status"],
        "verbs": ["update"]});
    server.grant("ann", json!([rule])).await;
    let mut claim = server
        .create(CLAIMS, json!({"metadata": {"name": "gpu"}, "spec": {}}))
        .await;
    claim["status"] = json!({"reservedFor": [{"resource": "pods", "name": "p", "uid": "1"}]});
    let path = format!("{CLAIMS}/gpu/status");
    let update = async || server.send("ann", Method::PUT, &path, &[], &claim).await;
    eventually("the update is validated", async || update().await.code == 422).await;
    let text = update().await.text;
    assert!(text.contains("resourceclaims/binding"), "{text}");
    assert!(text.contains("status.reservedFor: Forbidden"), "{text}");
}
