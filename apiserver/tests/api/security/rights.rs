//! Special cases of RBAC, and the metrics of authorization webhooks and Pod Security.

use http::Method;
use serde_json::json;

use super::backend::Backend;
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

async fn assert_series(server: &Secured, wanted: &[&str]) {
    let text = server.get("root", "/metrics").await.text;
    for series in wanted {
        assert!(text.lines().any(|line| line == *series), "no {series}");
    }
}

#[tokio::test]
async fn authorization_webhooks_are_counted() {
    let (store, files) = (Store::start().await, Files::new());
    let webhook = Backend::start(&files).await;
    webhook.review(|spec| match spec["user"] == "ann" {
        true => Some(json!({"allowed": true})),
        false => Some(json!({"allowed": "malformed"})),
    });
    let guard = json!({
        "timeout": "30s", "subjectAccessReviewVersion": "v1", "failurePolicy": "NoOpinion",
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": files.dir().join("backend.conf")},
        "matchConditionSubjectAccessReviewVersion": "v1",
        "matchConditions": [{"expression": "request.resourceAttributes.resource == 'pods'"}],
    });
    let config = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration",
        "authorizers": [{"type": "Webhook", "name": "g", "webhook": guard}],
    });
    files.write("authz.yaml", config);
    let server = Secured::start(&store, &files, "--authorization-config=authz.yaml").await;
    for (user, path) in [
        ("ann", "/api/v1/pods"),
        ("ben", "/api/v1/pods"),
        ("ann", "/api/v1/nodes"),
        ("ann", "/version"),
    ] {
        server.get(user, path).await;
    }
    let wanted = [
        r#"apiserver_authorization_webhook_evaluations_total{name="g",result="success"} 1"#,
        r#"apiserver_authorization_webhook_evaluations_fail_open_total{name="g",result="error"} 1"#,
        r#"apiserver_authorization_match_condition_exclusions_total{name="g",type="Webhook"} 1"#,
        r#"apiserver_authorization_match_condition_evaluation_errors_total{name="g",type="Webhook"} 1"#,
    ];
    assert_series(&server, &wanted).await;
}

#[tokio::test]
async fn pod_security_evaluations_are_counted() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    let labels = json!({"pod-security.kubernetes.io/warn": "restricted"});
    server
        .create(
            "/api/v1/namespaces",
            json!({"metadata": {"name": "dev", "labels": labels}}),
        )
        .await;
    let template = json!({"metadata": {"name": "web"},
        "template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}});
    server
        .create("/api/v1/namespaces/dev/podtemplates", template)
        .await;
    let wanted = [
        concat!(
            r#"pod_security_evaluations_total{decision="deny",mode="warn",policy_level="restricted","#,
            r#"policy_version="latest",request_operation="create",resource="controller",subresource=""} 1"#,
        ),
        r#"pod_security_exemptions_total{request_operation="create",resource="pod",subresource=""} 0"#,
    ];
    assert_series(&server, &wanted).await;
}
