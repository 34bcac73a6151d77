//! Aggregated API servers: requests passed on, availability, discovery, and the APIServices of what is served here.

use std::time::Duration;

use http::{Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::{Client, Server, Store};
use crate::extension::Extension;

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const NAME: &str = "v1alpha1.wardle.example.com";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const FLUNDERS: &str = "/apis/wardle.example.com/v1alpha1/namespaces/default/flunders";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

fn api_service(port: u16, more: &Value) -> Value {
    let mut made = json!({
        "metadata": {"name": NAME},
        "spec": {
            "group": "wardle.example.com", "version": "v1alpha1",
            "service": {"namespace": "default", "name": "sample-api", "port": port},
            "groupPriorityMinimum": 2000, "versionPriority": 200,
        },
    });
    for (key, value) in more.as_object().unwrap() {
        made["spec"][key] = value.clone();
    }
    made
}

/// A Service that leads to this machine.
fn service() -> Value {
    json!({"metadata": {"name": "sample-api"}, "spec": {"type": "ExternalName", "externalName": "localhost"}})
}

/// Registers the sample's server, and returns once it is available.
async fn register(client: &Client, extension: &Extension) {
    client.post(SERVICES, &service()).await;
    let made = api_service(extension.port, &json!({"caBundle": extension.ca_bundle}));
    let (code, made) = client.post(API_SERVICES, &made).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    condition(client, NAME, "Passed").await;
}

/// The condition of an APIService, once it has this reason.
async fn condition(client: &Client, name: &str, reason: &str) -> Value {
    let selector = format!("{API_SERVICES}?watch=true&fieldSelector=metadata.name%3D{name}");
    let mut events = client.watch(&selector).await;
    loop {
        let event = events.next().await;
        let condition = &event["object"]["status"]["conditions"][0];
        if condition["reason"] == reason {
            return condition.clone();
        }
    }
}

/// The aggregated document's entry of the sample's group.
async fn discovered(client: &Client) -> Value {
    let answer = client
        .send(Method::GET, "/apis", &[("accept", AGGREGATED)], "")
        .await;
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    let document: Value = serde_json::from_slice(&body).unwrap();
    let groups = document["items"].as_array().unwrap();
    let found = groups
        .iter()
        .find(|group| group["metadata"]["name"] == "wardle.example.com");
    found.cloned().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_passed_on_while_the_server_is_available() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let (client, extension) = (server.client().await, Extension::start().await);
    let made = api_service(extension.port, &json!({"caBundle": extension.ca_bundle}));
    let (code, made) = client.post(API_SERVICES, &made).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let missing = condition(&client, NAME, "ServiceNotFound").await;
    assert_eq!(
        missing["message"],
        "service/sample-api in \"default\" is not present"
    );
    let refused = client.send(Method::GET, FLUNDERS, &[], "").await;
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    let text = refused.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(text, "service unavailable\n");
    assert_eq!(discovered(&client).await["versions"][0]["freshness"], "Stale");

    client.post(SERVICES, &service()).await;
    let passed = condition(&client, NAME, "Passed").await;
    assert_eq!(
        (&passed["status"], &passed["message"]),
        (&json!("True"), &json!("all checks passed"))
    );
    let (code, list) = client.get(FLUNDERS).await;
    assert_eq!(
        (code, list["items"].as_array().map(Vec::len)),
        (StatusCode::OK, Some(2))
    );
    let flunder = json!({"kind": "Flunder", "metadata": {"name": "c"}});
    assert_eq!(
        client.post(FLUNDERS, &flunder).await,
        (StatusCode::CREATED, flunder)
    );
    assert_eq!(
        client.get(&format!("{FLUNDERS}/none")).await.0,
        StatusCode::NOT_FOUND
    );

    // A change of the Service has it looked at again.
    extension.set_ill(true);
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    client
        .patch(&format!("{SERVICES}/sample-api"), "merge-patch", &label)
        .await;
    let failed = condition(&client, NAME, "FailedDiscoveryCheck").await;
    let url = format!(
        "https://localhost:{}/apis/wardle.example.com/v1alpha1",
        extension.port
    );
    let message = format!("failing or missing response from {url}: bad status from {url}: 503");
    assert_eq!(failed["message"], message);
    assert_eq!(client.get(FLUNDERS).await.0, StatusCode::SERVICE_UNAVAILABLE);
    extension.set_ill(false);
    condition(&client, NAME, "Passed").await;

    client
        .delete(&format!("{API_SERVICES}/{NAME}"), &Value::Null)
        .await;
    assert_eq!(client.get(FLUNDERS).await.0, StatusCode::NOT_FOUND);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_tells_what_other_servers_have() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let (client, extension) = (server.client().await, Extension::start().await);
    register(&client, &extension).await;
    let (_, groups) = client.get("/apis").await;
    let groups = groups["groups"].as_array().unwrap();
    let last = groups.last().unwrap();
    assert_eq!(
        last["preferredVersion"]["groupVersion"],
        "wardle.example.com/v1alpha1"
    );
    let (_, resources) = client.get("/apis/wardle.example.com/v1alpha1").await;
    assert_eq!(resources["resources"][0]["name"], "flunders");
    let version = &discovered(&client).await["versions"][0];
    assert_eq!(
        (&version["freshness"], &version["resources"][0]["responseKind"]),
        (
            &json!("Current"),
            &json!({"group": "wardle.example.com", "version": "v1alpha1", "kind": "Flunder"})
        )
    );

    let (_, index) = client.get("/openapi/v3").await;
    let schemas = &index["paths"]["apis/wardle.example.com/v1alpha1"]["serverRelativeURL"];
    let (_, document) = client.get(schemas.as_str().unwrap()).await;
    assert_eq!(document["info"]["title"], "wardle");

    let swagger = async {
        loop {
            let (_, swagger) = client.get("/openapi/v2").await;
            if swagger["paths"][format!("{FLUNDERS}/{{name}}").replace("/default/", "/{namespace}/")]
                .is_object()
            {
                return swagger;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let swagger = tokio::time::timeout(Duration::from_secs(60), swagger)
        .await
        .unwrap();
    let definitions = &swagger["definitions"];
    assert!(definitions["com.example.wardle.v1alpha1.Flunder"].is_object());
    assert!(definitions["io.k8s.api.core.v1.Pod"].is_object() && swagger["paths"].get("/healthz").is_none());

    // What it had is told while it is away. A change of the Service has it looked at again.
    extension.set_ill(true);
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    client
        .patch(&format!("{SERVICES}/sample-api"), "merge-patch", &label)
        .await;
    condition(&client, NAME, "FailedDiscoveryCheck").await;
    let version = &discovered(&client).await["versions"][0];
    assert_eq!(
        (&version["freshness"], &version["resources"][0]["resource"]),
        (&json!("Stale"), &json!("flunders"))
    );
    client
        .delete(&format!("{API_SERVICES}/{NAME}"), &Value::Null)
        .await;
    assert_eq!(discovered(&client).await, Value::Null);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_is_told_who_asks() {
    let store = Store::start().await;
    let dir = tempfile::tempdir().unwrap();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let cert = rcgen::CertificateParams::new(vec!["front-proxy-client".to_owned()]).unwrap();
    let cert = cert.self_signed(&key).unwrap();
    let flags = [("cert", cert.pem()), ("key", key.serialize_pem())].map(|(what, pem)| {
        let file = dir.path().join(what);
        std::fs::write(&file, pem).unwrap();
        format!("--proxy-client-{what}-file={}", file.display())
    });
    let tokens = dir.path().join("tokens.csv");
    std::fs::write(&tokens, "abc,root,1\n").unwrap();
    let flags = [&flags[..], &[format!("--token-auth-file={}", tokens.display())]].concat();
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let (client, extension) = (server.client().await, Extension::start().await);
    register(&client, &extension).await;

    let claims = [
        (
            "sec-websocket-protocol",
            "chat, base64url.bearer.authorization.k8s.io.YWJj",
        ),
        ("impersonate-user", "ann"),
        ("impersonate-uid", "7"),
        ("impersonate-group", "devs"),
        ("impersonate-extra-scopes", "view"),
        ("x-remote-user", "admin"),
        ("x-remote-group", "system:masters"),
        ("x-remote-extra-scopes", "all"),
        ("x-remote-extra-more", "all"),
    ];
    let answer = client
        .send(Method::GET, &format!("{FLUNDERS}/who"), &claims, "")
        .await;
    let answer = answer.into_body().collect().await.unwrap().to_bytes();
    let answer: Value = serde_json::from_slice(&answer).unwrap();
    let received = &answer["told"];
    for (name, wanted) in [
        ("x-remote-user", json!(["ann"])),
        ("x-remote-uid", json!(["7"])),
        ("x-remote-group", json!(["devs", "system:authenticated"])),
        ("x-remote-extra-scopes", json!(["view"])),
        ("x-remote-extra-more", Value::Null),
        ("x-forwarded-for", json!(["127.0.0.1"])),
        ("impersonate-user", Value::Null),
        ("sec-websocket-protocol", json!(["chat"])),
    ] {
        assert_eq!(received[name], wanted, "{name} of {received}");
    }
    assert_eq!(
        (&answer["hasCertificate"], &answer["http"]),
        (&json!(true), &json!("HTTP/2.0"))
    );

    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_and_upgrades_go_on_as_long_as_both_sides_like() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let (client, extension) = (server.client().await, Extension::start().await);
    register(&client, &extension).await;
    let mut events = client.watch(&format!("{FLUNDERS}?watch=true")).await;
    for name in ["0", "1", "2"] {
        assert_eq!(events.next().await["object"]["metadata"]["name"], name);
        extension.send_event();
    }
    drop(events);
    extension.watch_ended().await;

    let mut stream = server.raw().await;
    let head = format!(
        "GET {FLUNDERS}/a/shell HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(stream.read_u8().await.unwrap());
    }
    let answer = String::from_utf8(answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
    stream.write_all(b"hello").await.unwrap();
    let mut echo = [0; 5];
    stream.read_exact(&mut echo).await.unwrap();
    assert_eq!(&echo, b"hello");
    drop(stream);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_must_prove_who_they_are_and_not_be_this_one() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let (client, extension) = (server.client().await, Extension::start().await);
    client.post(SERVICES, &service()).await;
    let another = Extension::start().await;
    let own = server.address.port();
    for (port, trust, wanted) in [
        (
            extension.port,
            json!({"caBundle": another.ca_bundle}),
            "certificate signed by unknown authority",
        ),
        (own, json!({"insecureSkipTLSVerify": true}), ": 508"),
        (extension.port, json!({"insecureSkipTLSVerify": true}), ""),
    ] {
        let (code, made) = client.post(API_SERVICES, &api_service(port, &trust)).await;
        assert_eq!(code, StatusCode::CREATED, "{made}");
        let reason = if wanted.is_empty() {
            "Passed"
        } else {
            "FailedDiscoveryCheck"
        };
        let found = condition(&client, NAME, reason).await;
        let message = found["message"].as_str().unwrap();
        assert!(message.ends_with(wanted), "{message}");
        client
            .delete(&format!("{API_SERVICES}/{NAME}"), &Value::Null)
            .await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_served_here_has_api_services_too() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let (_, apps) = client.get(&format!("{API_SERVICES}/v1.apps")).await;
    let label = "kube-aggregator.kubernetes.io/automanaged";
    assert_eq!(apps["metadata"]["labels"][label], "onstart");
    assert_eq!(
        apps["spec"],
        json!({"group": "apps", "version": "v1", "groupPriorityMinimum": 17800, "versionPriority": 15})
    );
    let available = &apps["status"]["conditions"][0];
    assert_eq!(
        (&available["status"], &available["reason"]),
        (&json!("True"), &json!("Local"))
    );
    let core = client.get(&format!("{API_SERVICES}/v1.")).await;
    assert_eq!(core.0, StatusCode::OK, "{}", core.1);

    let definition = json!({
        "metadata": {"name": "crontabs.stable.example.com"},
        "spec": {
            "group": "stable.example.com", "scope": "Namespaced",
            "names": {"plural": "crontabs", "singular": "crontab", "kind": "CronTab"},
            "versions": [{"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}],
        },
    });
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let (code, made) = client.post(definitions, &definition).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let name = "v1.stable.example.com";
    let mut events = client
        .watch(&format!(
            "{API_SERVICES}?watch=true&fieldSelector=metadata.name%3D{name}"
        ))
        .await;
    let made = &events.next().await["object"];
    assert_eq!(made["metadata"]["labels"][label], "true");
    assert_eq!(made["spec"]["groupPriorityMinimum"], 1000);
    let path = format!("{definitions}/crontabs.stable.example.com");
    client.delete(&path, &Value::Null).await;
    assert_eq!(
        events.next().await["type"],
        "DELETED",
        "it goes with what it is of"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redirect_of_an_aggregated_server_becomes_502() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let (client, extension) = (server.client().await, Extension::start().await);
    register(&client, &extension).await;
    let answer = client
        .send(Method::GET, &format!("{FLUNDERS}/moved"), &[], "")
        .await;
    assert_eq!(
        (answer.status(), answer.headers().get("location")),
        (StatusCode::BAD_GATEWAY, None)
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn prefers_the_aggregated_discovery_of_an_extension_server() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let (client, extension) = (server.client().await, Extension::start().await);
    extension.serve_aggregated_discovery();
    register(&client, &extension).await;
    let found = &discovered(&client).await["versions"][0]["resources"][0];
    assert_eq!(
        json!([
            found["resource"],
            found["scope"],
            found["subresources"][0]["verbs"]
        ]),
        json!(["fischers", "Cluster", ["patch"]])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn aggregated_discovery_is_read_from_an_unavailable_server() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let (client, extension) = (server.client().await, Extension::start().await);
    extension.serve_aggregated_discovery();
    extension.fail_version_discovery();
    client.post(SERVICES, &service()).await;
    let made = api_service(extension.port, &json!({"caBundle": extension.ca_bundle}));
    client.post(API_SERVICES, &made).await;
    condition(&client, NAME, "FailedDiscoveryCheck").await;
    let version = &discovered(&client).await["versions"][0];
    assert_eq!(version["freshness"], "Current");
    assert_eq!(version["resources"][0]["resource"], "fischers");
    server.stop().await;
}
