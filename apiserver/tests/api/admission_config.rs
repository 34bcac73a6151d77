//! The admission configuration file and the audit annotations of admission, on a running server.

use std::path::Path;

use http::StatusCode;
use serde_json::{Value, json};

use crate::cluster::{Server, Store};
use crate::hook::Hook;
use crate::webhooks::{configuration, register};

const PODS: &str = "/api/v1/namespaces/default/pods";
const CONFIG_VERSION: &str = "apiserver.config.k8s.io/v1";

fn write(directory: &Path, name: &str, content: &Value) -> String {
    let path = directory.join(name);
    std::fs::write(&path, content.to_string()).unwrap();
    path.display().to_string()
}

/// Starts a server with these plugin sections, and an audit log of pod requests.
async fn start(store: &Store, directory: &Path, plugins: Value) -> Server {
    let config = json!({"apiVersion": CONFIG_VERSION, "kind": "AdmissionConfiguration", "plugins": plugins});
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
        "rules": [{"level": "Metadata", "resources": [{"resources": ["pods"]}]}]});
    let flags = [
        format!(
            "--enable-admission-plugins={}",
            plugins[0]["name"].as_str().unwrap()
        ),
        format!(
            "--admission-control-config-file={}",
            write(directory, "admission.json", &config)
        ),
        format!("--audit-policy-file={}", write(directory, "policy.json", &policy)),
        format!("--audit-log-path={}", directory.join("audit.log").display()),
    ];
    Server::start_with(store, "127.0.0.1", &flags).await
}

fn last_annotations(directory: &Path) -> Value {
    let log = std::fs::read_to_string(directory.join("audit.log")).unwrap();
    serde_json::from_str::<Value>(log.lines().last().unwrap()).unwrap()["annotations"].take()
}

fn pod(image: &str) -> Value {
    json!({"metadata": {"generateName": "p-"},
        "spec": {"hostPID": true, "containers": [{"name": "a", "image": image}]}})
}

#[tokio::test(flavor = "multi_thread")]
async fn image_policy_backend_decides_and_failures_follow_default_allow() {
    let (store, hook, directory) = (
        Store::start().await,
        Hook::start().await,
        tempfile::tempdir().unwrap(),
    );
    let cluster = json!({"server": hook.at("images")["url"], "certificate-authority-data": hook.ca_bundle});
    let kubeconfig = write(
        directory.path(),
        "images.json",
        &json!({"current-context": "x",
        "clusters": [{"name": "c", "cluster": cluster}], "contexts": [{"name": "x", "context": {"cluster": "c"}}]}),
    );
    for (default_allow, on_failure) in [(false, 403), (true, 201)] {
        let section = json!({"imagePolicy": {"kubeConfigFile": kubeconfig, "defaultAllow": default_allow}});
        let server = start(
            &store,
            directory.path(),
            json!([{"name": "ImagePolicyWebhook", "configuration": section}]),
        )
        .await;
        let client = server.client().await;
        for (image, expected) in [
            ("good", 201),
            ("good", 201),
            ("bad", 403),
            ("verbose", 403),
            ("garbled", on_failure),
        ] {
            let (code, answer) = client.post(PODS, &pod(image)).await;
            assert_eq!(code, expected, "{image}: {answer}");
        }
        assert_eq!(
            hook.heard.lock().drain(..).count(),
            4,
            "the repeated review is cached"
        );
        server.stop().await;
    }
    assert_eq!(
        last_annotations(directory.path())["imagepolicywebhook.image-policy.k8s.io/failed-open"],
        "true"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_get_their_credentials_and_admission_is_audited() {
    let (store, hook, directory) = (
        Store::start().await,
        Hook::start().await,
        tempfile::tempdir().unwrap(),
    );
    let users = json!({"users": [{"name": "*", "user": {"token": "other"}},
        {"name": format!("localhost:{}", hook.port), "user": {"token": "own"}}]});
    let plugins = json!([
        {"name": "PodSecurity", "configuration": {"apiVersion": "pod-security.admission.config.k8s.io/v1",
            "kind": "PodSecurityConfiguration", "defaults": {"audit": "baseline"}}},
        {"name": "ValidatingAdmissionWebhook", "configuration": {"apiVersion": CONFIG_VERSION,
            "kind": "WebhookAdmissionConfiguration",
            "kubeConfigFile": write(directory.path(), "users.json", &users)}}]);
    let server = start(&store, directory.path(), plugins).await;
    let client = server.client().await;
    let webhook = |name: &str| configuration(name, hook.at("label"), "pods", json!({}));
    register(&client, "mutating", &webhook("m")).await;
    register(
        &client,
        "validating",
        &configuration("v", hook.at("allow"), "pods", json!({})),
    )
    .await;
    let policy = json!({"matchConstraints": {"resourceRules": webhook("m")["webhooks"][0]["rules"]},
        "validations": [{"expression": "true"}, {"expression": "!object.spec.hostPID"}],
        "auditAnnotations": [{"key": "image", "valueExpression": "string(object.spec.containers[0].image)"}]});
    for name in ["p", "q"] {
        crate::policies::enforce(&client, "validating", name, policy.clone(), json!(["Audit"])).await;
    }
    assert_eq!(client.post(PODS, &pod("app")).await.0, StatusCode::CREATED);
    server.stop().await;
    let annotations = last_annotations(directory.path());
    let failures = "validation.policy.admission.k8s.io/validation_failure";
    for (key, part) in [
        ("v.example.com/caller", "Bearer own"),
        ("m.example.com/caller", "anonymous"),
        (
            "mutation.webhook.admission.k8s.io/round_0_index_0",
            "\"mutated\":true",
        ),
        (failures, "\"expressionIndex\":1"),
        (failures, "[{\"message\":"),
        (failures, "\"policy\":\"p\""),
        (failures, "\"policy\":\"q\""),
        ("p/image", "app"),
        ("pod-security.kubernetes.io/enforce-policy", "privileged:latest"),
        ("pod-security.kubernetes.io/audit-violations", "hostPID=true"),
    ] {
        assert!(
            annotations[key]
                .as_str()
                .is_some_and(|value| value.contains(part)),
            "{key}: {annotations}"
        );
    }
    assert!(
        !annotations.to_string().contains("patch.webhook"),
        "patches need the Request level"
    );
}
