//! Authorization webhooks, the configuration file, ABAC, RBAC's escalation check and the pod proxy's address check.

use http::Method;
use serde_json::{Value, json};

use super::backend::Backend;
use super::server::{CONFIG_MAPS, Files, RBAC, Secured, eventually};
use crate::cluster::Store;

#[tokio::test]
async fn webhook_mode_decides_requests_impersonation_and_escalation() {
    let (store, files) = (Store::start().await, Files::new());
    let webhook = Backend::start(&files).await;
    webhook.review(|spec| {
        let is_allowed = spec["user"] == "ann" && spec["resourceAttributes"]["resource"] != "secrets";
        Some(json!({"allowed": is_allowed, "reason": "by policy"}))
    });
    files.write(
        "abac.jsonl",
        json!({"user": "ben", "resource": "secrets", "readonly": true}),
    );
    let flags = "--authorization-mode=RBAC,ABAC,Webhook --authorization-webhook-config-file=backend.conf \
        --authorization-policy-file=abac.jsonl";
    let server = Secured::start(&store, &files, flags).await;
    for _ in 0..2 {
        assert_eq!(
            server
                .get("ann", &format!("{CONFIG_MAPS}?labelSelector=a%3Db"))
                .await
                .code,
            200
        );
    }
    let spec = json!({"user": "ann", "uid": "2", "group": ["system:authenticated"], "resourceAttributes": {
        "verb": "list", "version": "v1", "resource": "configmaps", "namespace": "default",
        "labelSelector": {"requirements": [{"key": "a", "operator": "In", "values": ["b"]}]},
    }});
    let sent: Vec<Value> = webhook
        .requests
        .lock()
        .iter()
        .map(|review| review["spec"].clone())
        .collect();
    assert_eq!(sent, [spec]);
    let refused = server.get("ann", "/api/v1/secrets").await;
    assert!(
        refused.code == 403 && refused.text.contains(r"No policy matched.\nby policy"),
        "{}",
        refused.text
    );
    for (user, other, code) in [("ann", "ben", 200), ("ben", "root", 403)] {
        let headers = [("impersonate-user", other), ("impersonate-group", "dev")];
        assert_eq!(
            server
                .send(user, Method::GET, "/api/v1/secrets", &headers, &Value::Null)
                .await
                .code,
            code
        );
    }
    // Only the webhook grants the verb `escalate`, which admission asks for synchronously.
    let role = json!({"metadata": {"name": "wide"},
        "rules": [{"verbs": ["*"], "apiGroups": [""], "resources": ["*"]}]});
    assert_eq!(
        server
            .post("ann", &format!("{RBAC}/clusterroles"), role)
            .await
            .code,
        201
    );
}

#[tokio::test]
async fn authorization_config_denies_fails_closed_and_reloads() {
    let (store, files) = (Store::start().await, Files::new());
    let webhook = Backend::start(&files).await;
    webhook.review(|spec| {
        (spec["resourceAttributes"]["namespace"] == "denied").then(|| json!({"denied": true}))
    });
    let configure = |failure_policy: &str| {
        let guard = json!({
            "timeout": "3s", "subjectAccessReviewVersion": "v1", "failurePolicy": failure_policy,
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": files.dir().join("backend.conf")},
            "matchConditionSubjectAccessReviewVersion": "v1",
            "matchConditions": [{"expression": "request.resourceAttributes.namespace != 'default'"}],
        });
        let config = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration",
            "authorizers": [{"type": "Webhook", "name": "guard", "webhook": guard}, {"type": "RBAC", "name": "rbac"}],
        });
        files.write("authz.yaml", config);
    };
    configure("Deny");
    let server = Secured::start(&store, &files, "--authorization-config=authz.yaml").await;
    server
        .grant(
            "ann",
            json!([{"verbs": ["list"], "apiGroups": [""], "resources": ["pods"]}]),
        )
        .await;
    let list = async |user: &str, namespace: &str| {
        server
            .get(user, &format!("/api/v1/namespaces/{namespace}/pods"))
            .await
            .code
    };
    eventually("RBAC decides what the webhook does not match", async || {
        list("ann", "default").await == 200
    })
    .await;
    assert!(webhook.requests.lock().is_empty());
    assert_eq!(list("ann", "denied").await, 403);
    assert_eq!(list("root", "denied").await, 200);
    assert_eq!(
        server.get("ann", "/version").await.code,
        500,
        "the condition fails to evaluate"
    );
    let spec = json!({"user": "ann", "resourceAttributes": {"verb": "list", "resource": "pods", "namespace": "hangs"}});
    let review = server.create(
        "/apis/authorization.k8s.io/v1/subjectaccessreviews",
        json!({"spec": spec}),
    );
    let (code, review) = tokio::join!(list("ann", "hangs"), review);
    assert_eq!(code, 500);
    assert!(
        review["status"]["denied"] == true && review["status"]["evaluationError"].is_string(),
        "{review}"
    );

    configure("NoOpinion");
    eventually("the file is reloaded", async || {
        server.get("ann", "/version").await.code == 200
    })
    .await;
    assert_eq!(
        tokio::join!(list("ann", "hangs"), list("ben", "hangs")),
        (200, 500)
    );
}

#[tokio::test]
async fn a_role_that_expands_to_billions_of_rights_is_refused() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start_program(
        super::server::OURS.as_ref(),
        &store.url,
        &files,
        "--authorization-mode=RBAC",
    )
    .await;
    server
        .grant(
            "ann",
            json!([{"verbs": ["create"], "apiGroups": ["*"], "resources": ["clusterroles"]}]),
        )
        .await;
    let names: Vec<String> = (0..300).map(|index| format!("n{index}")).collect();
    let rule = json!({"verbs": names, "apiGroups": names, "resources": names, "resourceNames": names});
    let refused = server
        .post(
            "ann",
            &format!("{RBAC}/clusterroles"),
            json!({"metadata": {"name": "x"}, "rules": [rule]}),
        )
        .await;
    assert!(
        refused.code == 403 && refused.text.contains("more than 10000"),
        "{}",
        refused.text
    );
}

#[tokio::test]
async fn pod_proxy_refuses_a_loopback_address() {
    let (store, files) = (Store::start().await, Files::new());
    let backend = Backend::start(&files).await;
    backend.respond(|_, _| Some(json!({})));
    let server = Secured::start(&store, &files, "").await;
    let pods = "/api/v1/namespaces/default/pods";
    let spec = json!({"containers": [{"name": "c", "image": "i"}]});
    server
        .create(pods, json!({"metadata": {"name": "p"}, "spec": spec}))
        .await;
    let status = json!({"status": {"podIP": "127.0.0.1", "podIPs": [{"ip": "127.0.0.1"}]}});
    let patched = server
        .send("root", Method::PATCH, &format!("{pods}/p/status"), &[], &status)
        .await;
    assert_eq!(patched.code, 200, "{}", patched.text);
    let port = backend.url.rsplit(':').next().unwrap();
    let reply = server.get("root", &format!("{pods}/https:p:{port}/proxy/")).await;
    assert!(
        reply.code == 400 && reply.text.contains("address not allowed"),
        "{}",
        reply.text
    );
    assert!(backend.requests.lock().is_empty());
}
