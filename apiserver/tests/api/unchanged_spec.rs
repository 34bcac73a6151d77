//! Applies, metadata patches and deletions of pods, which first try to do without the whole spec.

use http::StatusCode;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::hook::Hook;
use crate::policies::enforce;
use crate::webhooks::{configuration, register};

const PODS: &str = "/api/v1/namespaces/default/pods";

fn config() -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "labels": {"a": "1"}}, "spec": {
        "containers": [{"name": "a", "image": "a", "env": [{"name": "A", "value": "seen"}],
            "volumeDevices": [{"name": "disk", "devicePath": "/dev/disk"}]}],
        "volumes": [{"name": "disk", "persistentVolumeClaim": {"claimName": "disk"}}],
        "tolerations": [{"key": "own", "operator": "Exists"}],
    }})
}

async fn patch(client: &Client, form: &str, body: &Value) -> (StatusCode, Value) {
    // The read waits for the cache, from which the patch starts.
    client.get(PODS).await;
    client
        .patch(&format!("{PODS}/a?fieldManager=test"), form, body)
        .await
}

async fn create(client: &Client) -> Value {
    let account = json!({"metadata": {"name": "default"}});
    client
        .post("/api/v1/namespaces/default/serviceaccounts", &account)
        .await;
    let (code, pod) = patch(client, "apply-patch", &config()).await;
    assert_eq!(code, StatusCode::CREATED, "{pod}");
    pod
}

fn constraints(operations: &[&str]) -> Value {
    json!({"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": operations,
        "resources": ["pods"]}]})
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_keeps_the_spec_and_its_owners_and_notices_changes() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let (mut expected, mut config) = (create(&client).await, config());
    let owned = |pod: &Value| pod["metadata"]["managedFields"][0]["fieldsV1"].clone();
    for (pointer, generation) in [("/metadata/labels/a", 1), ("/spec/containers/0/image", 2)] {
        for pod in [&mut expected, &mut config] {
            *pod.pointer_mut(pointer).unwrap() = "new".into();
        }
        let (_, pod) = patch(&client, "apply-patch", &config).await;
        assert_eq!(pod["spec"], expected["spec"], "{pod}");
        assert_eq!(pod["metadata"]["labels"]["a"], "new");
        assert_eq!(pod["metadata"]["generation"], generation);
        assert_eq!(owned(&pod), owned(&expected));
    }
    for (pointer, forbidden) in [
        ("/spec/containers/0/env/0/value", json!("other")),
        ("/spec/containers/0/env", json!([])),
        ("/spec/tolerations/0/key", json!("other")),
    ] {
        let mut config = config.clone();
        *config.pointer_mut(pointer).unwrap() = forbidden;
        let (code, answer) = patch(&client, "apply-patch", &config).await;
        assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY, "{pointer}: {answer}");
    }
    let added = json!({"key": "added", "operator": "Exists"});
    config["spec"]["tolerations"]
        .as_array_mut()
        .unwrap()
        .push(added.clone());
    let (_, pod) = patch(&client, "apply-patch", &config).await;
    assert_eq!(pod["spec"]["tolerations"][1], added, "{pod}");
    assert_eq!(pod["spec"]["containers"], expected["spec"]["containers"]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_see_and_change_the_whole_spec() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let mut spec = create(&client).await["spec"].take();
    let policy = json!({"matchConstraints": constraints(&["UPDATE", "DELETE"]),
        "validations": [{"expression": "[object, oldObject].all(o, o == null || has(o.spec.containers[0].env))"}]});
    enforce(&client, "validating", "p", policy, json!(["Deny"])).await;
    let label = json!({"metadata": {"labels": {"b": "1"}}});
    for (form, body) in [("apply-patch", &config()), ("merge-patch", &label)] {
        let (_, pod) = patch(&client, form, body).await;
        assert_eq!(pod["spec"], spec, "{pod}");
    }

    let copy = "[JSONPatch{op: 'add', path: '/spec/containers/0/image', value: \
        object.spec.containers[0].env[0].value}]";
    let policy = json!({"matchConstraints": constraints(&["UPDATE"]), "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": copy}}]});
    enforce(&client, "mutating", "p", policy, Value::Null).await;
    spec["containers"][0]["image"] = "seen".into();
    let hold = json!({"metadata": {"finalizers": ["example.com/hold"]}});
    assert_eq!(
        patch(&client, "strategic-merge-patch", &hold).await.1["spec"],
        spec
    );

    client.get(PODS).await;
    let (_, deleted) = client.delete(&format!("{PODS}/a"), &json!({})).await;
    assert_eq!(deleted["spec"], spec, "{deleted}");
    assert_eq!(client.get(&format!("{PODS}/a")).await.1, deleted);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_a_webhook_that_changes_the_spec_once() {
    let label = json!({"metadata": {"labels": {"b": "1"}}});
    for (form, body) in [("merge-patch", label), ("apply-patch", config())] {
        let store = Store::start().await;
        let (server, hook) = (Server::start(&store).await, Hook::start().await);
        let client = server.client().await;
        let mut spec = create(&client).await["spec"].take();
        let webhook = configuration("mirror", hook.at("mirror"), "pods", json!({}));
        register(&client, "mutating", &webhook).await;
        spec["containers"][0]["image"] = "mirror/a".into();
        assert_eq!(patch(&client, form, &body).await.1["spec"], spec);
        assert_eq!(hook.heard.lock().len(), 1, "{form}");
        server.stop().await;
    }
}
