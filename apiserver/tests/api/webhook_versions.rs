//! Admission rules that name a version of a custom resource that is not served.

use http::StatusCode;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::custom_resources::{CRONTABS, crontab, define, open, version};
use crate::hook::Hook;
use crate::policies::enforce;
use crate::webhooks::{configuration, register};

/// Serves `v1`. `v1beta1` is only stored, and `v1alpha1`, which has no `spec`, is neither stored nor served.
async fn define_versions(client: &Client) {
    let mut versions = [
        version("v1", false, &open()),
        version("v1beta1", true, &open()),
        version("v1alpha1", false, &json!({"type": "object"})),
    ];
    for one in &mut versions {
        one["served"] = (one["name"] == "v1").into();
        let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
        one["subresources"] = json!({"scale": scale, "status": {}});
    }
    define(client, &json!(versions)).await;
}

fn rules(versions: &[&str]) -> Value {
    json!([{"apiGroups": ["stable.example.com"], "apiVersions": versions, "operations": ["CREATE", "UPDATE"],
        "resources": ["crontabs", "crontabs/status", "crontabs/scale"]}])
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_webhooks_for_versions_that_are_not_served() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    define_versions(&client).await;
    for (name, versions, policy) in [
        ("stored", &["v1beta1"][..], "Equivalent"),
        ("retired", &["v1alpha1"], "Equivalent"),
        ("first-listed", &["v1alpha1", "v1beta1"], "Equivalent"),
        ("exact", &["v1alpha1", "v1beta1"], "Exact"),
    ] {
        let change = json!({"rules": rules(versions), "matchPolicy": policy});
        register(
            &client,
            "validating",
            &configuration(name, hook.at("record"), "", change),
        )
        .await;
    }
    let assert_heard = |subresource: &str| {
        let heard = std::mem::take(&mut *hook.heard.lock());
        let versions = heard
            .iter()
            .map(|review| review["request"]["resource"]["version"].as_str().unwrap());
        let mut versions = Vec::from_iter(versions);
        versions.sort_unstable();
        assert_eq!(versions, ["v1alpha1", "v1beta1", "v1beta1"], "{subresource}");
    };
    let (code, made) = client.post(CRONTABS, &crontab("a", json!({"replicas": 1}))).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    assert_heard("");
    for (subresource, field) in [("status", "status"), ("scale", "spec")] {
        let path = format!("{CRONTABS}/a/{subresource}");
        let (code, answer) = client
            .patch(&path, "merge-patch", &json!({field: {"replicas": 2}}))
            .await;
        assert_eq!(code, StatusCode::OK, "{answer}");
        assert_heard(subresource);
    }
    let retired = CRONTABS.replace("/v1/", "/v1alpha1/");
    assert_eq!(client.get(&retired).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn applies_policies_for_versions_that_are_not_served() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    define_versions(&client).await;
    let spec = json!({"matchConstraints": {"resourceRules": rules(&["v1alpha1"])},
        "validations": [{"expression": "false", "messageExpression": "'saw ' + object.apiVersion"}]});
    enforce(&client, "validating", "p", spec, json!(["Deny"])).await;
    let (_, answer) = client.post(CRONTABS, &crontab("a", json!({}))).await;
    let message = answer["message"].as_str().unwrap_or_default();
    assert!(message.ends_with("saw stable.example.com/v1alpha1"), "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn patch_for_an_older_version_keeps_the_fields_that_it_lacks() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    define_versions(&client).await;
    let change = json!({"rules": rules(&["v1alpha1"])});
    register(
        &client,
        "mutating",
        &configuration("label", hook.at("label"), "", change),
    )
    .await;
    let (_, made) = client.post(CRONTABS, &crontab("a", json!({"replicas": 1}))).await;
    assert_eq!(made["metadata"]["labels"], json!({"by": "hook"}), "{made}");
    assert_eq!(made["spec"], json!({"replicas": 1}));
    assert_eq!(made["apiVersion"], "stable.example.com/v1");
}
