//! Encryption at rest: interchange with upstream, key rotation and KMS outages.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::cluster::{Client, Server, Store};
use crate::kms_plugin::Plugin;
use crate::upstream::Upstream;
use crate::wait::until;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const SECRET: &str = "/api/v1/namespaces/default/secrets/a";
const MARKER: &str = "confidential";

fn object(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"marker": MARKER}}})
}

fn key(cipher: &str, name: &str) -> Value {
    json!({cipher: {"keys": [{"name": name, "secret": STANDARD.encode(Sha256::digest(name))}]}})
}

/// Writes the configuration and returns the flags for it.
fn configure(dir: &Path, rules: &[(&str, Value)]) -> [String; 2] {
    let rules: Vec<Value> = rules
        .iter()
        .map(|(resource, providers)| json!({"resources": [resource], "providers": providers}))
        .collect();
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": rules});
    std::fs::write(dir.join("config"), file.to_string()).unwrap();
    [
        format!("--encryption-provider-config={}", dir.join("config").display()),
        "--encryption-provider-config-automatic-reload=true".to_owned(),
    ]
}

async fn assert_encrypted(store: &Store, key: &str, prefix: &str) {
    let stored = store.get(&format!("/registry/{key}")).await.unwrap();
    let stored = String::from_utf8_lossy(&stored);
    assert!(
        stored.starts_with(&format!("k8s:enc:{prefix}:")) && !stored.contains(MARKER),
        "{key}: {stored}"
    );
}

async fn wait_for_metric(client: &Client, text: &str) {
    until(text, async || {
        let body = client
            .send(Method::GET, "/metrics", &[], "")
            .await
            .collect()
            .await
            .unwrap();
        String::from_utf8_lossy(&body.to_bytes()).contains(text)
    })
    .await;
}

/// Whether an update that changes nothing writes the Secret.
async fn is_rewritten(client: &Client) -> bool {
    let (_, before) = client.get(SECRET).await;
    let (code, after) = client.put(SECRET, &before).await;
    assert_eq!(code, 200, "{after}");
    before != after
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_and_keelson_read_each_others_objects() {
    let (store, dir) = (Store::start().await, tempfile::tempdir().unwrap());
    let plugin = Plugin::start(dir.path());
    let flags = configure(
        dir.path(),
        &[
            ("secrets", json!([plugin.provider])),
            ("configmaps", json!([key("aescbc", "a")])),
            ("*.", json!([key("aesgcm", "b")])),
            ("*.*", json!([key("secretbox", "c")])),
        ],
    );
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let (ours, theirs) = (server.client().await, Upstream::start(&store, &flags).await);
    for (root, resource, prefix) in [
        ("api", "secrets", "kms:v2:test"),
        ("api", "configmaps", "aescbc:v1:a"),
        ("api", "serviceaccounts", "aesgcm:v1:b"),
        ("apis/coordination.k8s.io", "leases", "secretbox:v1:c"),
    ] {
        let path = format!("/{root}/v1/namespaces/default/{resource}");
        assert_eq!(ours.post(&path, &object("ours")).await.0, 201);
        assert_eq!(
            theirs
                .send(Method::POST, &path, object("theirs").to_string())
                .await
                .0,
            201
        );
        for name in ["ours", "theirs"] {
            assert_encrypted(&store, &format!("{resource}/default/{name}"), prefix).await;
            let path = format!("{path}/{name}");
            let (_, read) = ours.get(&path).await;
            assert_eq!(read["metadata"]["labels"]["marker"], MARKER, "{read}");
            assert_eq!(theirs.send(Method::GET, &path, String::new()).await.1, read);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rotates_keys_without_a_restart() {
    let (store, dir) = (Store::start().await, tempfile::tempdir().unwrap());
    let mut previous = json!({"identity": {}});
    let flags = configure(dir.path(), &[("secrets", json!([previous]))]);
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    client.post(SECRETS, &object("a")).await;
    for name in ["first", "second"] {
        configure(
            dir.path(),
            &[("secrets", json!([key("secretbox", name), previous]))],
        );
        let hash = hex::encode(Sha256::digest(std::fs::read(dir.path().join("config")).unwrap()));
        wait_for_metric(&client, &format!(r#"hash="sha256:{hash}"}} 1"#)).await;
        assert!(is_rewritten(&client).await);
        assert!(!is_rewritten(&client).await);
        assert_encrypted(&store, "secrets/default/a", &format!("secretbox:v1:{name}")).await;
        previous = key("secretbox", name);
    }
    std::fs::write(dir.path().join("config"), "resources: [").unwrap();
    wait_for_metric(&client, r#"status="failure""#).await;
    assert!(!is_rewritten(&client).await, "a broken file changes nothing");
    server.stop().await;

    // A server that lacks the key recovers when it is added. Old revisions under removed keys do no harm.
    configure(dir.path(), &[("secrets", json!([key("secretbox", "other")]))]);
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    assert_eq!(client.get(SECRET).await.0, 500);
    configure(dir.path(), &[("secrets", json!([previous]))]);
    until("Secrets are readable", async || {
        client.get(SECRETS).await.0 == 200
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_unchanged_write_moves_an_object_to_the_new_key() {
    let (store, dir) = (Store::start().await, tempfile::tempdir().unwrap());
    let old = key("aescbc", "old");
    let flags = configure(dir.path(), &[("pods", json!([old]))]);
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    let path = |name: &str| format!("/api/v1/namespaces/default/pods/{name}");
    let pod = |name: &str| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"containers": [{"name": "c", "image": MARKER}]}})
    };
    let applied = async |name: &str| client.apply(&(path(name) + "?fieldManager=m"), &pod(name)).await;
    let ways = ["merge", "strategic", "json", "status", "apply", "put"];
    for name in ways {
        assert_eq!(applied(name).await.0, 201);
    }
    let mut both = key("aescbc", "new");
    let keys = both["aescbc"]["keys"].as_array_mut().unwrap();
    keys.push(old["aescbc"]["keys"][0].clone());
    configure(dir.path(), &[("pods", json!([both]))]);
    let hash = hex::encode(Sha256::digest(std::fs::read(dir.path().join("config")).unwrap()));
    wait_for_metric(&client, &format!(r#"hash="sha256:{hash}"}} 1"#)).await;
    for (name, is_written) in ways.into_iter().flat_map(|name| [(name, true), (name, false)]) {
        let (path, nothing) = (path(name), json!({}));
        let (_, mut before) = client.get(&path).await;
        let (code, after) = match name {
            "merge" => {
                let identity = ["uid", "resourceVersion"].map(|field| (field, &before["metadata"][field]));
                let metadata = Value::from_iter(identity.map(|(field, value)| (field, value.clone())));
                client
                    .patch(&path, "merge-patch", &json!({"metadata": metadata}))
                    .await
            }
            "strategic" => client.patch(&path, "strategic-merge-patch", &nothing).await,
            "json" => client.patch(&path, "json-patch", &json!([])).await,
            "status" => {
                client
                    .patch(&format!("{path}/status"), "merge-patch", &nothing)
                    .await
            }
            "apply" => applied(name).await,
            _ => client.put(&path, &before).await,
        };
        assert_eq!(code, 200, "{name}: {after}");
        assert_eq!(before != after, is_written, "{name}");
        before["metadata"]["resourceVersion"] = after["metadata"]["resourceVersion"].clone();
        assert_eq!(client.get(&path).await.1, before, "{name}");
        assert_encrypted(&store, &format!("pods/default/{name}"), "aescbc:v1:new").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hanging_kms_fails_closed_and_recovers() {
    let (store, dir) = (Store::start().await, tempfile::tempdir().unwrap());
    let plugin = Plugin::start(dir.path());
    let flags = configure(
        dir.path(),
        &[("secrets", json!([plugin.provider, {"identity": {}}]))],
    );
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    assert_eq!(server.client().await.post(SECRETS, &object("a")).await.0, 201);
    server.stop().await;

    plugin.key.send_replace(None);
    let server = Server::spawn(&store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    until("the server is live", async || client.get("/livez").await.0 == 200).await;
    assert_eq!(client.get("/readyz/kms-providers").await.0, 500);
    assert_eq!(client.get(SECRET).await.0, 500);
    let report = client.get("/debug/invalid_objects").await.1;
    assert_eq!(report["undecryptable"], 1, "{report}");
    assert_eq!(report["objects"][0]["undecryptable"], true, "{report}");
    let unsafe_delete = json!({"ignoreStoreReadErrorWithClusterBreakingPotential": true});
    assert_eq!(client.delete(SECRET, &unsafe_delete).await.0, 503);
    assert_eq!(client.post(SECRETS, &object("b")).await.0, 500);
    assert_eq!(store.get("/registry/secrets/default/b").await, None);
    assert_eq!(client.get("/api/v1/configmaps").await.0, 200);

    plugin.key.send_replace(Some(2));
    client.wait_ready().await;
    until("the Secret is readable", async || {
        client.get(SECRET).await.0 == 200
    })
    .await;
    assert!(is_rewritten(&client).await, "the key ID changed");
    assert!(!is_rewritten(&client).await);
}
