//! Special cases of RBAC, and the metrics of authorization webhooks and Pod Security.

use http::Method;
use serde_json::json;

use super::server::{Files, RBAC, Secured, eventually};
use crate::cluster::Store;

#[tokio::test]
async fn escalate_on_a_named_role_does_not_cover_a_post() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "--authorization-mode=RBAC").await;
    let group = "rbac.authorization.k8s.io";
    let rules = json!([
        {"verbs": ["create", "update", "list"], "apiGroups": [group], "resources": ["roles"]},
        {"verbs": ["escalate"], "apiGroups": [group], "resources": ["roles"], "resourceNames": ["wide"]},
    ]);
    server.grant("ann", rules).await;
    let roles = format!("{RBAC}/namespaces/default/roles");
    eventually("the grant applies", async || {
        server.get("ann", &roles).await.code == 200
    })
    .await;
    let role = json!({"metadata": {"name": "wide"},
        "rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}]});
    assert_eq!(server.post("ann", &roles, role.clone()).await.code, 403);
    let put = server
        .send("ann", Method::PUT, &format!("{roles}/wide"), &[], &role)
        .await;
    assert_eq!(put.code, 201, "{}", put.text);
}
