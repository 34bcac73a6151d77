//! Admission webhooks, asked over TLS.

use http::{Method, StatusCode};
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::custom_resources::{CRONTABS, define, redefine, version};
use crate::hook::Hook;

const REGISTRATION: &str = "/apis/admissionregistration.k8s.io/v1";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";

/// A configuration of one webhook for creates and updates of a core resource, with changes.
pub fn configuration(name: &str, client: Value, resource: &str, change: Value) -> Value {
    let mut webhook = json!({"name": format!("{name}.example.com"), "clientConfig": client, "sideEffects": "None",
        "admissionReviewVersions": ["v1", "v1beta1"], "timeoutSeconds": 20,
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"],
            "resources": [resource]}]});
    for (field, value) in change.as_object().unwrap() {
        webhook[field] = value.clone();
    }
    json!({"metadata": {"name": name, "labels": {"of": "test"}}, "webhooks": [webhook]})
}

pub async fn register(client: &Client, kind: &str, configuration: &Value) {
    let path = format!("{REGISTRATION}/{kind}webhookconfigurations");
    let (code, made) = client.post(&path, configuration).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
}

fn config_map(name: &str, data: Value) -> Value {
    json!({"metadata": {"name": name}, "data": data})
}

fn with_data(version: &str, name: &str, data: Value) -> Value {
    json!({"apiVersion": format!("stable.example.com/{version}"), "kind": "CronTab", "metadata": {"name": name},
        "data": data})
}

fn pod(name: &str, image: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "a", "image": image}]}})
}

fn message(answer: &Value) -> &str {
    answer["message"].as_str().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_deny_what_is_not_compliant() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let outside = json!({"matchExpressions": [{"key": "free", "operator": "DoesNotExist"}]});
    for resource in ["pods", "configmaps"] {
        let own = configuration(
            resource,
            hook.at("judge"),
            resource,
            json!({"namespaceSelector": outside}),
        );
        register(&client, "validating", &own).await;
    }
    let (code, answer) = client.post(PODS, &pod("a", "bad")).await;
    let wanted = "admission webhook \"pods.example.com\" denied the request: it is not compliant";
    assert_eq!((code, message(&answer)), (StatusCode::BAD_REQUEST, wanted));
    let (code, answer) = client
        .post(CONFIG_MAPS, &config_map("a", json!({"deny": "yes"})))
        .await;
    assert_eq!(code, StatusCode::BAD_REQUEST, "{answer}");
    let response = client
        .send(
            Method::POST,
            CONFIG_MAPS,
            &[("content-type", "application/json")],
            config_map("a", json!({})).to_string(),
        )
        .await;
    assert_eq!(response.status(), StatusCode::CREATED);
    assert_eq!(response.headers()["warning"], "299 - \"looked at\"");
    let path = format!("{CONFIG_MAPS}/a");
    let (code, _) = client.put(&path, &config_map("a", json!({"deny": "yes"}))).await;
    assert_eq!(code, StatusCode::BAD_REQUEST);
    let (code, _) = client
        .patch(&path, "merge-patch", &json!({"data": {"deny": "yes"}}))
        .await;
    assert_eq!(code, StatusCode::BAD_REQUEST);
    let (code, _) = client.delete(&path, &Value::Null).await;
    assert_eq!(code, StatusCode::OK, "deletes are not in the rules");
    let free = json!({"metadata": {"name": "free", "labels": {"free": "yes"}}});
    assert_eq!(
        client.post("/api/v1/namespaces", &free).await.0,
        StatusCode::CREATED
    );
    let (code, made) = client
        .post(
            "/api/v1/namespaces/free/configmaps",
            &config_map("a", json!({"deny": "yes"})),
        )
        .await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let (_, metrics) = text(&client, "/metrics").await;
    let counted = "apiserver_admission_webhook_rejection_count{error_type=\"no_error\",name=\"pods.example.com\",operation=\"CREATE\",rejection_code=\"400\",type=\"validating\"} 1";
    assert!(metrics.contains(counted), "{metrics}");
    server.stop().await;
}

/// An answer that is no JSON.
pub async fn text(client: &Client, path: &str) -> (StatusCode, String) {
    use http_body_util::BodyExt;
    let response = client.send(Method::GET, path, &[], "").await;
    let code = response.status();
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    (code, String::from_utf8(bytes.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_and_definitions_are_denied_too() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let rules = json!({"rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CONNECT"],
        "resources": ["pods/attach"]}]});
    register(
        &client,
        "validating",
        &configuration("attach", hook.at("attach"), "pods", rules),
    )
    .await;
    let rules = json!({"rules": [{"apiGroups": ["apiextensions.k8s.io"], "apiVersions": ["*"],
        "operations": ["CREATE"], "resources": ["customresourcedefinitions"]}]});
    register(
        &client,
        "validating",
        &configuration("crd", hook.at("deny"), "", rules),
    )
    .await;
    assert_eq!(client.post(PODS, &pod("a", "a")).await.0, StatusCode::CREATED);
    let (code, answer) = client
        .post(&format!("{PODS}/a/attach?container=a&stdin=true"), &Value::Null)
        .await;
    let wanted = "admission webhook \"attach.example.com\" denied the request: attaching is not allowed";
    assert_eq!((code, message(&answer)), (StatusCode::FORBIDDEN, wanted));
    let definition = json!({"metadata": {"name": "cars.example.com"}, "spec": {"group": "example.com",
        "scope": "Namespaced", "names": {"plural": "cars", "singular": "car", "kind": "Car", "listKind": "CarList"},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object"}}}]}});
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let (code, answer) = client.post(path, &definition).await;
    assert_eq!(code, StatusCode::FORBIDDEN, "{answer}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_change_objects_in_order_and_defaults_follow() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    for name in ["second", "first"] {
        // By name the second comes after the first, whichever was registered before.
        register(
            &client,
            "mutating",
            &configuration(
                &format!("{}-{name}", name.len()),
                hook.at(name),
                "configmaps",
                json!({}),
            ),
        )
        .await;
    }
    let (_, made) = client
        .post(CONFIG_MAPS, &config_map("a", json!({"start": "yes"})))
        .await;
    assert_eq!(
        made["data"],
        json!({"start": "yes", "first": "yes", "second": "yes"})
    );
    register(
        &client,
        "mutating",
        &configuration("init", hook.at("init"), "pods", json!({})),
    )
    .await;
    let (code, made) = client.post(PODS, &pod("a", "a")).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let added = &made["spec"]["initContainers"][0];
    assert_eq!(
        (&added["name"], &added["terminationMessagePolicy"]),
        (&json!("added"), &json!("File"))
    );
    let condition = json!([{"name": "not-that-one", "expression": "object.metadata.name != 'skip-me'"}]);
    let counting = json!({"matchConditions": condition, "reinvocationPolicy": "IfNeeded"});
    register(
        &client,
        "mutating",
        &configuration("0-count", hook.at("count"), "configmaps", counting),
    )
    .await;
    for (name, data, count) in [
        ("skip-me", json!({"a": "b"}), Value::Null),
        ("once", json!({"a": "b"}), json!("1")),
        // Others changed the object after it was asked.
        ("twice", json!({"start": "yes"}), json!("2")),
    ] {
        let (_, made) = client.post(CONFIG_MAPS, &config_map(name, data)).await;
        assert_eq!(made["data"]["count"], count, "{made}");
    }
    register(
        &client,
        "mutating",
        &configuration("broken", hook.at("broken"), "secrets", json!({})),
    )
    .await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let (code, answer) = client.post(secrets, &config_map("a", json!({}))).await;
    assert_eq!(code, StatusCode::INTERNAL_SERVER_ERROR, "{answer}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn configurations_work_as_long_and_as_far_as_they_say() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let mut number = 0;
    for (kind, path) in [("mutating", "first"), ("validating", "deny")] {
        let collection = format!("{REGISTRATION}/{kind}webhookconfigurations");
        let mut works = async |expected: bool, when: &str| {
            number += 1;
            let (code, made) = client
                .post(
                    CONFIG_MAPS,
                    &config_map(&format!("a{number}"), json!({"start": "yes"})),
                )
                .await;
            let did = code != StatusCode::CREATED || made["data"]["first"] == "yes";
            assert_eq!(did, expected, "{kind}, {when}: {made}");
        };
        for index in 0..10 {
            register(
                &client,
                kind,
                &configuration(&format!("w{index}"), hook.at(path), "configmaps", json!({})),
            )
            .await;
        }
        let selected = format!("{collection}?labelSelector=of%3Dtest");
        assert_eq!(
            client.get(&selected).await.1["items"].as_array().unwrap().len(),
            10
        );
        works(true, "all").await;
        assert_eq!(client.delete(&selected, &Value::Null).await.0, StatusCode::OK);
        works(false, "none").await;
        register(
            &client,
            kind,
            &configuration("one", hook.at(path), "configmaps", json!({})),
        )
        .await;
        let one = format!("{collection}/one");
        let (_, mut own) = client.get(&one).await;
        own["webhooks"][0]["rules"][0]["operations"] = json!(["UPDATE"]);
        assert_eq!(client.put(&one, &own).await.0, StatusCode::OK);
        works(false, "updated").await;
        let patch = json!([{"op": "replace", "path": "/webhooks/0/rules/0/operations", "value": ["CREATE"]}]);
        assert_eq!(client.patch(&one, "json-patch", &patch).await.0, StatusCode::OK);
        works(true, "patched").await;
        assert_eq!(client.delete(&one, &Value::Null).await.0, StatusCode::OK);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn configurations_themselves_are_out_of_reach() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let all = json!({"rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"]}],
        "objectSelector": {"matchLabels": {"of": "test"}}});
    register(
        &client,
        "mutating",
        &configuration("label", hook.at("label"), "", all.clone()),
    )
    .await;
    register(
        &client,
        "validating",
        &configuration("deny", hook.at("deny"), "", all),
    )
    .await;
    for kind in ["mutating", "validating"] {
        let own = configuration("own", hook.at("deny"), "secrets", json!({}));
        register(&client, kind, &own).await;
        let path = format!("{REGISTRATION}/{kind}webhookconfigurations/own");
        assert_eq!(
            client.get(&path).await.1["metadata"]["labels"],
            json!({"of": "test"})
        );
        assert_eq!(client.delete(&path, &Value::Null).await.0, StatusCode::OK);
    }
    // Nothing else is.
    let mut marked = config_map("a", json!({}));
    marked["metadata"]["labels"] = json!({"of": "test"});
    let (_, made) = client.post(CONFIG_MAPS, &marked).await;
    assert_eq!(made["metadata"]["labels"], json!({"by": "hook"}), "{made}");
    let mutating = format!("{REGISTRATION}/mutatingwebhookconfigurations/label");
    assert_eq!(client.delete(&mutating, &Value::Null).await.0, StatusCode::OK);
    assert_eq!(client.post(CONFIG_MAPS, &marked).await.0, StatusCode::FORBIDDEN);
    for kind in ["mutating", "validating"] {
        let wrong =
            json!({"matchConditions": [{"name": "wrong", "expression": "object.metadata.name = 'x'"}]});
        let path = format!("{REGISTRATION}/{kind}webhookconfigurations");
        let (code, answer) = client
            .post(&path, &configuration("wrong", hook.at("deny"), "pods", wrong))
            .await;
        assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY);
        assert!(
            message(&answer).contains("compilation failed: ERROR: <input>:1:22: Syntax error"),
            "{answer}"
        );
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_that_do_not_answer_fail_closed_or_open() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let service = json!({"service": {"name": "hook", "namespace": "default", "port": hook.port, "path": "/deny"},
        "caBundle": hook.ca_bundle});
    let untrusted = json!({"url": hook.at("judge")["url"]});
    let slow = |seconds: u32, policy: &str| json!({"timeoutSeconds": seconds, "failurePolicy": policy});
    for (client_config, change, code, wanted) in [
        (
            hook.at("slow"),
            slow(1, "Fail"),
            500,
            "/slow?timeout=1s\": context deadline exceeded",
        ),
        (hook.at("slow"), slow(1, "Ignore"), 201, ""),
        (hook.at("slow"), slow(10, "Fail"), 201, ""),
        (
            untrusted,
            json!({}),
            500,
            "x509: certificate signed by unknown authority",
        ),
        (service.clone(), json!({}), 500, "https://hook.default.svc:"),
        (service.clone(), json!({"failurePolicy": "Ignore"}), 201, ""),
    ] {
        register(
            &client,
            "validating",
            &configuration("one", client_config, "configmaps", change),
        )
        .await;
        let (got, answer) = client.post(CONFIG_MAPS, &config_map("a", json!({}))).await;
        assert_eq!(got.as_u16(), code, "{answer}");
        if code == 500 {
            let start = "Internal error occurred: failed calling webhook \"one.example.com\": failed to \
                call webhook: Post \"https://";
            assert!(
                message(&answer).starts_with(start) && message(&answer).contains(wanted),
                "{answer}"
            );
        }
        client.delete(&format!("{CONFIG_MAPS}/a"), &Value::Null).await;
        let path = format!("{REGISTRATION}/validatingwebhookconfigurations/one");
        assert_eq!(client.delete(&path, &Value::Null).await.0, StatusCode::OK);
    }
    let outside =
        json!({"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    let (code, made) = client.post("/api/v1/namespaces/default/services", &outside).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    register(
        &client,
        "validating",
        &configuration("one", service, "configmaps", json!({})),
    )
    .await;
    let (code, answer) = client.post(CONFIG_MAPS, &config_map("a", json!({}))).await;
    assert_eq!(code, StatusCode::FORBIDDEN, "asked through its Service: {answer}");
    server.stop().await;
}

/// As upstream: who guards deletes is not asked about what follows an eviction.
#[tokio::test(flavor = "multi_thread")]
async fn evictions_are_judged_as_evictions() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let deletes = json!({"rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["DELETE"],
        "resources": ["pods"]}]});
    let guard = configuration("guard", hook.at("deny"), "", deletes);
    register(&client, "validating", &guard).await;
    assert_eq!(client.post(PODS, &pod("a", "a")).await.0, StatusCode::CREATED);
    let one = format!("{PODS}/a");
    assert_eq!(client.delete(&one, &Value::Null).await.0, StatusCode::FORBIDDEN);
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "a"}});
    let (code, answer) = client.post(&format!("{one}/eviction"), &eviction).await;
    assert_eq!(code, StatusCode::CREATED, "{answer}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_webhook_moves_to_another_namespace_is_refused() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let moves = configuration("move", hook.at("move"), "configmaps", json!({}));
    register(&client, "mutating", &moves).await;
    let (code, answer) = client.post(CONFIG_MAPS, &config_map("a", json!({}))).await;
    let wanted = "the namespace of the provided object does not match the namespace sent on the request";
    assert_eq!((code, message(&answer)), (StatusCode::BAD_REQUEST, wanted));
    server.stop().await;
}

/// A webhook for `crontabs` as v1 shows them.
fn of_crontabs(name: &str, client: Value, operations: &[&str]) -> Value {
    let rules = json!([{"apiGroups": ["stable.example.com"], "apiVersions": ["v1"], "operations": operations,
        "resources": ["crontabs"]}]);
    configuration(name, client, "", json!({"rules": rules}))
}

#[tokio::test(flavor = "multi_thread")]
async fn custom_resources_are_admitted_too() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let text = json!({"type": "string"});
    let schema = json!({"type": "object", "properties": {"data": {"type": "object",
        "properties": {"start": text, "first": text, "deny": text}}}});
    let versions = |stored: &str| json!(["v1", "v2"].map(|name| version(name, name == stored, &schema)));
    define(&client, &versions("v1")).await;
    for (sort, name, path) in [
        ("mutating", "1-first", "first"),
        ("mutating", "2-second", "second"),
        ("validating", "judge", "judge"),
    ] {
        let webhook = of_crontabs(name, hook.at(path), &["CREATE", "UPDATE"]);
        register(&client, sort, &webhook).await;
    }
    let (code, made) = client
        .post(CRONTABS, &with_data("v1", "a", json!({"start": "yes"})))
        .await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    assert_eq!(
        made["data"],
        json!({"start": "yes", "first": "yes"}),
        "the schema has no second"
    );
    let one = format!("{CRONTABS}/a");
    let wrong = json!({"data": {"deny": "yes"}});
    assert_eq!(
        client
            .post(CRONTABS, &with_data("v1", "b", wrong["data"].clone()))
            .await
            .0,
        StatusCode::BAD_REQUEST
    );
    assert_eq!(
        client.patch(&one, "merge-patch", &wrong).await.0,
        StatusCode::BAD_REQUEST
    );
    redefine(&client, &json!({"spec": {"versions": versions("v2")}})).await;
    let (code, patched) = client
        .patch(&one, "merge-patch", &json!({"data": {"deny": "no"}}))
        .await;
    assert_eq!(code, StatusCode::OK, "{patched}");
    assert_eq!(
        patched["data"],
        json!({"start": "yes", "first": "yes", "deny": "no"})
    );
    let later = CRONTABS.replace("/v1/", "/v2/");
    let (code, made) = client
        .post(&later, &with_data("v2", "c", json!({"start": "yes"})))
        .await;
    assert_eq!(
        (code, &made["data"]["first"]),
        (StatusCode::CREATED, &json!("yes")),
        "{made}"
    );
    assert_eq!(made["apiVersion"], "stable.example.com/v2");
    register(
        &client,
        "validating",
        &of_crontabs("deny", hook.at("deny"), &["DELETE"]),
    )
    .await;
    let (code, answer) = client.delete(&one, &Value::Null).await;
    let wanted = "admission webhook \"deny.example.com\" denied the request: DELETE a";
    assert_eq!((code, message(&answer)), (StatusCode::FORBIDDEN, wanted));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_webhook_holds_up_a_quarter_of_the_write_limit_for_one_namespace() {
    let store = Store::start().await;
    let flags = ["--max-mutating-requests-inflight=8".to_owned()];
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let (client, hook) = (server.client().await, Hook::start().await);
    let slow = configuration("slow", hook.at("slow"), "configmaps", json!({}));
    register(&client, "validating", &slow).await;
    let made = (0..6).map(|number| {
        let client = client.clone();
        async move {
            let map = config_map(&format!("a{number}"), json!({}));
            client.post(CONFIG_MAPS, &map).await
        }
    });
    let secret = config_map("free", json!({}));
    let secret = client.post("/api/v1/namespaces/default/secrets", &secret);
    let (made, secret) = tokio::join!(futures::future::join_all(made), secret);
    assert_eq!(secret.0, StatusCode::CREATED);
    let refused = made
        .iter()
        .filter(|(code, _)| *code == StatusCode::TOO_MANY_REQUESTS);
    let refused: Vec<&str> = refused.map(|(_, answer)| message(answer)).collect();
    assert_eq!(refused.len(), 4, "{made:?}");
    assert!(refused[0].contains("slow.example.com"), "{refused:?}");
    server.stop().await;
}

/// Creates a ConfigMap past a validating webhook at `path`, and returns the refusal's message.
async fn refusal_through(client: &Client, hook: &Hook, path: &str) -> String {
    let own = configuration("path", hook.at(path), "configmaps", json!({}));
    register(client, "validating", &own).await;
    let dry_run = format!("{CONFIG_MAPS}?dryRun=All");
    let (_, answer) = client.post(&dry_run, &config_map("a", json!({}))).await;
    let registered = format!("{REGISTRATION}/validatingwebhookconfigurations/path");
    assert_eq!(client.delete(&registered, &Value::Null).await.0, StatusCode::OK);
    message(&answer).to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_a_webhook_at_its_clean_path_and_follows_no_redirect_elsewhere() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    for path in ["/deny", "deny/", "a/../deny", "%64eny"] {
        let refusal = refusal_through(&client, &hook, path).await;
        assert!(
            refusal.ends_with("denied the request: CREATE a"),
            "{path}: {refusal}"
        );
    }
    assert_eq!(refusal_through(&client, &hook, "directory/").await, "");
    let refusal = refusal_through(&client, &hook, "moved").await;
    assert!(refusal.ends_with("(307 Temporary Redirect)"), "{refusal}");
    assert!(hook.heard.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_a_webhook_that_answers_with_retry_after() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    assert_eq!(refusal_through(&client, &hook, "starting").await, "");
    assert_eq!(hook.heard.lock().len(), 1);
    let refusal = refusal_through(&client, &hook, "overloaded").await;
    assert!(refusal.ends_with("has asked us to try again later"), "{refusal}");
}
