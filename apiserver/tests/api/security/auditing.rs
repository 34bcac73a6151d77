//! Strict audit modes, and what the audit log records about impersonation and aborted requests.

use base64::Engine as _;
use http::Method;
use serde_json::{Value, json};

use super::backend::Backend;
use super::server::{CONFIG_MAPS, Files, OURS, Secured, eventually};
use crate::cluster::Store;

const POLICY: &str = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata, users: [ann]}]";

async fn start(store: &Store, files: &Files, flags: &str) -> Secured {
    files.write("policy.yaml", POLICY);
    let flags = format!("--audit-policy-file=policy.yaml --audit-log-path=audit.log {flags}");
    Secured::start_program(OURS.as_ref(), &store.url, files, &flags).await
}

async fn first_completed(files: &Files) -> Value {
    let find = || {
        let log = files.read("audit.log");
        log.lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
            .find(|event| event["stage"] == "ResponseComplete")
    };
    eventually("the event is logged", async || find().is_some()).await;
    find().unwrap()
}

/// Makes every ConfigMap create with the label `hang` wait for an admission webhook that never responds.
pub async fn hang_labelled_creates(server: &Secured, files: &Files) -> (std::sync::Arc<Backend>, Value) {
    let backend = Backend::start(files).await;
    let ca = base64::engine::general_purpose::STANDARD.encode(files.read("backend.crt"));
    let configuration = json!({"metadata": {"name": "hang"}, "webhooks": [{
        "name": "hang.example.test", "clientConfig": {"url": backend.url, "caBundle": ca}, "timeoutSeconds": 30,
        "sideEffects": "None", "admissionReviewVersions": ["v1"], "objectSelector": {"matchLabels": {"hang": ""}},
        "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
    }]});
    server
        .create(
            "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
            configuration,
        )
        .await;
    (
        backend,
        json!({"metadata": {"name": "slow", "labels": {"hang": ""}}}),
    )
}

#[tokio::test]
async fn metadata_level_identifies_the_object_without_its_content() {
    let (store, files) = (Store::start().await, Files::new());
    files.write("policy.yaml", POLICY);
    let flags = "--audit-policy-file=policy.yaml --audit-log-path=audit.log";
    let server = Secured::start(&store, &files, flags).await;
    let map = json!({"metadata": {"name": "named"}, "data": {"key": "confidential"}});
    let created = server.post("ann", CONFIG_MAPS, map).await.json;
    assert_eq!(first_completed(&files).await["objectRef"]["name"], "named");
    server
        .send("ann", Method::PUT, &format!("{CONFIG_MAPS}/named"), &[], &created)
        .await;
    let uid = created["metadata"]["uid"].as_str().unwrap();
    eventually("the update names the UID", async || {
        files.read("audit.log").contains(uid)
    })
    .await;
    assert!(!files.read("audit.log").contains("confidential"));
}

#[tokio::test]
async fn strict_mode_rejects_a_request_that_cannot_be_audited() {
    let (store, files) = (Store::start().await, Files::new());
    // The kubeconfig then trusts the wrong CA.
    let _untrusted = Backend::start(&files).await;
    files.write(
        "wrong.conf",
        files.read("backend.conf").replace("backend.crt", "tls.crt"),
    );
    for (flags, code) in [
        ("--audit-log-mode=blocking-strict --audit-log-path=/dev/full", 500),
        (
            "--audit-webhook-mode=blocking-strict --audit-webhook-config-file=wrong.conf \
             --audit-webhook-initial-backoff=1ms",
            500,
        ),
        // Succeeds only if the attempts above created nothing.
        ("--audit-log-mode=blocking-strict", 201),
    ] {
        let server = start(&store, &files, flags).await;
        assert_eq!(
            server
                .post("ann", CONFIG_MAPS, json!({"metadata": {"name": "a"}}))
                .await
                .code,
            code,
            "{flags}"
        );
    }
}

#[tokio::test]
async fn a_write_is_audited_when_its_client_disconnects() {
    let (store, files) = (Store::start().await, Files::new());
    let server = start(&store, &files, "").await;
    let (webhook, object) = hang_labelled_creates(&server, &files).await;
    tokio::select! {
        reply = server.post("ann", CONFIG_MAPS, object) => panic!("{}", reply.text),
        () = eventually("the webhook is called", async || !webhook.requests.lock().is_empty()) => {}
    }
    assert_eq!(first_completed(&files).await["verb"], "create");
}

#[tokio::test]
async fn constrained_impersonation_is_limited_audited_and_gated() {
    let (store, files) = (Store::start().await, Files::new());
    let server = start(&store, &files, "--authorization-mode=RBAC").await;
    server
        .grant(
            "ben",
            json!([{"verbs": ["*"], "apiGroups": [""], "resources": ["*"]}]),
        )
        .await;
    let rules = json!([
        {"verbs": ["impersonate:user-info"], "apiGroups": ["authentication.k8s.io"], "resources": ["users"]},
        {"verbs": ["impersonate-on:user-info:list"], "apiGroups": [""], "resources": ["configmaps"]},
    ]);
    server.grant("ann", rules).await;
    let as_ben = async |server: &Secured, path: &str| {
        server
            .send(
                "ann",
                Method::GET,
                path,
                &[("impersonate-user", "ben")],
                &Value::Null,
            )
            .await
            .code
    };
    assert_eq!(as_ben(&server, CONFIG_MAPS).await, 200);
    assert_eq!(as_ben(&server, "/api/v1/secrets").await, 403);
    let event = first_completed(&files).await;
    assert_eq!(event["impersonatedUser"]["username"], "ben");
    assert_eq!(
        event["authenticationMetadata"]["impersonationConstraint"],
        "impersonate:user-info"
    );
    let gated = start(
        &store,
        &files,
        "--authorization-mode=RBAC --feature-gates=ConstrainedImpersonation=false",
    )
    .await;
    assert_eq!(as_ben(&gated, CONFIG_MAPS).await, 403);
}
