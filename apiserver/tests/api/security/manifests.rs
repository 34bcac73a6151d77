//! Webhooks and policies from a `staticManifestsDir`.

use serde_json::{Value, json};

use super::server::{CONFIG_MAPS, Files, Secured, eventually, ours};
use crate::cluster::{Store, free_port};

const VERSION: &str = "admissionregistration.k8s.io/v1";
const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const FLAG: &str = "--admission-control-config-file=admission.json";

fn configure(files: &Files) {
    let section = |plugin: &str, kind: &str, directory: &str| {
        let directory = files.dir().join(directory);
        std::fs::create_dir(&directory).unwrap();
        json!({"name": plugin, "configuration":
            {"apiVersion": "apiserver.config.k8s.io/v1", "kind": kind, "staticManifestsDir": directory}})
    };
    let plugins = [
        section(
            "ValidatingAdmissionPolicy",
            "ValidatingAdmissionPolicyConfiguration",
            "policies",
        ),
        section(
            "ValidatingAdmissionWebhook",
            "WebhookAdmissionConfiguration",
            "webhooks",
        ),
    ];
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
        "plugins": plugins});
    files.write("admission.json", file);
}

/// A policy and its binding that refuse every object of this name.
fn refusing(name: &str) -> Value {
    let rule =
        json!({"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"], "operations": ["CREATE"]});
    let metadata = json!({"name": "a.static.k8s.io"});
    json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": VERSION, "kind": "ValidatingAdmissionPolicy", "metadata": metadata, "spec": {
            "matchConstraints": {"resourceRules": [rule]},
            "validations": [{"expression": format!("object.metadata.name != '{name}'")}]}},
        {"apiVersion": VERSION, "kind": "ValidatingAdmissionPolicyBinding", "metadata": metadata,
            "spec": {"policyName": "a.static.k8s.io", "validationActions": ["Deny"]}},
    ]})
}

/// A webhook that fails, for Secrets and for reviews.
fn failing_webhook(client: Value) -> Value {
    let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"],
        "resources": ["secrets", "selfsubjectreviews", "subjectaccessreviews"]});
    json!({"apiVersion": VERSION, "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "b.static.k8s.io"},
        "webhooks": [{"name": "a.b.c", "clientConfig": client, "rules": [rule], "sideEffects": "None",
            "admissionReviewVersions": ["v1"]}]})
}

#[tokio::test]
async fn files_guard_objects_and_configurations_and_are_reloaded() {
    let (store, files) = (Store::start().await, Files::new());
    configure(&files);
    files.write("policies/a.json", refusing("first"));
    files.write("policies/ignored.txt", "[");
    let closed = json!({"url": format!("https://127.0.0.1:{}", free_port())});
    files.write("webhooks/b.yaml", failing_webhook(closed));
    let server = Secured::start(&store, &files, FLAG).await;
    let create = async |path: &str, name: &str| {
        let object = json!({"metadata": {"name": name}});
        server.post("root", &format!("{path}?dryRun=All"), object).await
    };
    for (path, name, code, part) in [
        (CONFIG_MAPS, "first", 422, "a.static.k8s.io"),
        (WEBHOOKS, "first", 422, "a.static.k8s.io"),
        (WEBHOOKS, "second", 201, ""),
        (WEBHOOKS, "c.static.k8s.io", 422, "are reserved"),
        (
            "/api/v1/namespaces/default/secrets",
            "a",
            500,
            "failed calling webhook",
        ),
    ] {
        let reply = create(path, name).await;
        assert!(reply.code == code && reply.text.contains(part), "{}", reply.text);
    }
    assert_eq!(server.user_of("ann").await["username"], "ann");
    let review = json!({"spec": {"user": "ann", "resourceAttributes": {"verb": "get", "resource": "pods"}}});
    let reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    assert_eq!(server.post("root", reviews, review).await.code, 201);

    files.write("webhooks/b.yaml", "[");
    files.write("policies/a.json", refusing("second"));
    eventually("one directory is reloaded and the other refused", async || {
        create(CONFIG_MAPS, "second").await.code == 422
            && files.read("log").contains("keeping the previous ones")
    })
    .await;
    assert_eq!(create(CONFIG_MAPS, "first").await.code, 201);
    assert_eq!(create("/api/v1/namespaces/default/secrets", "a").await.code, 500);
}

#[test]
fn invalid_file_stops_the_start() {
    let files = Files::new();
    configure(&files);
    let service = failing_webhook(json!({"service": {"namespace": "a", "name": "b"}}));
    let policy = |pointer: &str, field: &str, value: Value| {
        let mut list = refusing("a");
        list.pointer_mut(pointer).unwrap()[field] = value;
        list
    };
    let parameters = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    for (name, content, expected) in [
        ("webhooks/a.json", service, "clientConfig.service is not allowed"),
        ("webhooks/a.json", refusing("a"), "does not take this kind"),
        (
            "policies/a.json",
            policy("/items/0/metadata", "name", json!("a")),
            "must end with .static.k8s.io",
        ),
        (
            "policies/a.json",
            policy("/items/0/spec", "paramKind", parameters),
            "spec.paramKind is not allowed",
        ),
        (
            "policies/a.json",
            policy("/items/0/spec", "misspelt", json!(1)),
            "unknown field",
        ),
        (
            "policies/a.json",
            policy("/items/1/spec", "policyName", json!("b")),
            "is not in this directory",
        ),
    ] {
        let path = files.write(name, content);
        let store = format!("http://127.0.0.1:{}", free_port());
        let output = files
            .command(&ours(), &store, free_port(), FLAG)
            .output()
            .unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && log.contains(expected), "{log}");
        std::fs::remove_file(path).unwrap();
    }
}
