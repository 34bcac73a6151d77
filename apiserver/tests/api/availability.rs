//! Several API servers and store members: failover, lagging caches, shared quota and CAs, graceful shutdown.

use std::time::Duration;

use futures::StreamExt;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::{Server, Store};
use crate::hook::Hook;
use crate::relay::Relay;
use crate::wait::until;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test(flavor = "multi_thread")]
async fn leaves_a_frozen_member_and_is_unready_without_any() {
    let mut store = Store::start().await;
    let members = [Relay::start(&store).await, Relay::start(&store).await];
    store.url = format!("{},{}", members[0].url, members[1].url);
    members[0].freeze(true);
    let server = Server::start(&store).await;
    let client = server.client().await;
    let mut watch = client.watch(&format!("{MAPS}?watch=true")).await;
    members[0].freeze(false);
    members[1].freeze(true);
    assert_eq!(
        client.get(MAPS).await.0,
        200,
        "a pending read moves to the other member"
    );
    assert_eq!(
        client.post(MAPS, &json!({"metadata": {"name": "a"}})).await.0,
        201
    );
    assert_eq!(watch.next().await["object"]["metadata"]["name"], "a");
    members[0].freeze(true);
    until("the server is unready", async || {
        client.get("/readyz").await.0 == 500
    })
    .await;
    members[1].freeze(false);
    client.wait_ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn finds_a_namespace_that_its_cache_has_not_seen() {
    let mut store = Store::start().await;
    let first = Server::start(&store).await;
    let relay = Relay::start(&store).await;
    store.url = relay.url.clone();
    let second = Server::start_as(&store, "127.0.0.2").await;
    let (one, two) = (first.client().await, second.client().await);
    relay.freeze(true);
    let object = json!({"metadata": {"name": "new"}});
    assert_eq!(one.post("/api/v1/namespaces", &object).await.0, 201);
    let mut create = Box::pin(two.post("/api/v1/namespaces/new/configmaps", &object));
    let early = tokio::time::timeout(Duration::from_millis(300), &mut create).await;
    assert!(early.is_err(), "answered from the stale cache: {early:?}");
    relay.freeze(false);
    assert_eq!(create.await.0, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_creates_on_two_servers_fill_a_quota_exactly() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let second = Server::start_as(&store, "127.0.0.2").await;
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    for (name, limit) in [("one", "200"), ("two", "200")] {
        let hard = json!({"configmaps": limit});
        let quota = json!({"metadata": {"name": name}, "spec": {"hard": hard},
            "status": {"hard": hard, "used": {"configmaps": "0"}}});
        client.post(quotas, &quota).await;
        assert_eq!(
            client.put(&format!("{quotas}/{name}/status"), &quota).await.0,
            200
        );
    }
    let clients = [client, second.client().await];
    clients[1].get(quotas).await;
    let map = json!({"metadata": {"generateName": "m"}});
    let creates = futures::stream::iter(0..200).map(|number| clients[number % 2].post(MAPS, &map));
    for (code, body) in creates.buffer_unordered(50).collect::<Vec<_>>().await {
        assert_eq!(code, 201, "{body}");
    }
    for quota in clients[0].get(quotas).await.1["items"].as_array().unwrap() {
        assert_eq!(quota["status"]["used"]["configmaps"], "200");
    }
    assert_eq!(clients[1].post(MAPS, &map).await.0, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_the_client_cas_of_all_servers_and_follows_the_file() {
    let (store, dir) = (Store::start().await, tempfile::tempdir().unwrap());
    let new_ca = |file: &str| {
        let pem = rcgen::generate_simple_self_signed(Vec::new()).unwrap().cert.pem();
        std::fs::write(dir.path().join(file), &pem).unwrap();
        pem
    };
    let flags = |file: &str| [format!("--client-ca-file={}", dir.path().join(file).display())];
    let mut expected = new_ca("a") + &new_ca("b");
    let _first = Server::start_with(&store, "127.0.0.1", &flags("a")).await;
    let second = Server::start_with(&store, "127.0.0.2", &flags("b")).await;
    expected += &new_ca("a");
    let client = second.client().await;
    let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    until("all three are published", async || {
        client.get(path).await.1["data"]["client-ca-file"] == expected
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_but_is_unready_during_the_shutdown_delay() {
    let store = Store::start().await;
    let server = Server::start_with(&store, "127.0.0.1", &["--shutdown-delay-duration=1h".to_owned()]).await;
    let (client, address) = (server.client().await, server.address);
    tokio::spawn(server.stop());
    until("the server is unready", async || {
        client.get("/readyz/shutdown").await.0 == 500
    })
    .await;
    let endpoints = "/api/v1/namespaces/default/endpoints/kubernetes";
    until("it leaves the Service", async || {
        client.get(endpoints).await.1["subsets"][0]["addresses"][0].is_null()
    })
    .await;
    assert_eq!(
        client.post(MAPS, &json!({"metadata": {"name": "a"}})).await.0,
        201
    );
    tokio::net::TcpStream::connect(address).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_waits_for_a_slow_request() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let (mut stream, body) = (server.raw().await, r#"{"metadata":{"name":"a"}}"#);
    let head = format!(
        "POST {MAPS} HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.read_u8().await.unwrap();
    let mut stop = Box::pin(server.stop());
    let timeout = kube_apiserver::limits::DRAIN_TIMEOUT + Duration::from_millis(500);
    assert!(tokio::time::timeout(timeout, &mut stop).await.is_err());
    stream.write_all(body.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("201 Created"), "{response}");
    stop.await;
}

#[tokio::test(flavor = "multi_thread")]
async fn aggregator_routing_sends_webhooks_to_endpoints() {
    let (store, hook) = (Store::start().await, Hook::start().await);
    // Written to the store, because validation refuses loopback addresses.
    let metadata =
        json!({"name": "hook", "namespace": "default", "labels": {"kubernetes.io/service-name": "hook"}});
    let service =
        json!({"metadata": metadata, "spec": {"clusterIP": "127.0.0.3", "ports": [{"port": hook.port}]}});
    let slice = json!({"metadata": metadata, "ports": [{"port": hook.port}],
        "endpoints": [{"addresses": ["127.0.0.1"]}]});
    for (prefix, object) in [("services/specs", service), ("endpointslices", slice)] {
        store
            .put(
                &format!("/registry/{prefix}/default/hook"),
                object.to_string().into(),
            )
            .await
            .unwrap();
    }
    let server = Server::start_with(&store, "127.0.0.1", &["--enable-aggregator-routing".to_owned()]).await;
    let client = server.client().await;
    let configuration = json!({"metadata": {"name": "deny"}, "webhooks": [{
        "name": "deny.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"caBundle": hook.ca_bundle,
            "service": {"namespace": "default", "name": "hook", "port": hook.port, "path": "/deny"}},
        "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
    }]});
    client
        .post(
            "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
            &configuration,
        )
        .await;
    // Admission also comes before the refusal of a resourceVersion.
    let (code, body) = client
        .post(MAPS, &json!({"metadata": {"name": "a", "resourceVersion": "5"}}))
        .await;
    assert_eq!(code, 403, "{body}");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_and_leases_can_have_their_own_store() {
    let (main, mut other) = (Store::start().await, Store::start().await);
    let flag = format!(
        "--etcd-servers-overrides=/events#{0},coordination.k8s.io/leases#{0}",
        other.url
    );
    let server = Server::start_with(&main, "127.0.0.1", &[flag]).await;
    let client = server.client().await;
    let object = json!({"metadata": {"name": "a"}, "involvedObject": {"namespace": "default"}});
    for (root, resource) in [("api", "events"), ("apis/coordination.k8s.io", "leases")] {
        let path = format!("/{root}/v1/namespaces/default/{resource}");
        let (_, list) = client.get(&path).await;
        let version = list["metadata"]["resourceVersion"].as_str().unwrap();
        let (_, made) = client.post(&path, &object).await;
        assert_eq!(client.get(&format!("{path}/a")).await.1, made);
        let mut watch = client
            .watch(&format!(
                "{path}?watch=1&resourceVersion={version}&fieldSelector=metadata.name%3Da"
            ))
            .await;
        assert_eq!(watch.next().await["object"], made);
        let key = format!("/registry/{resource}/default/a");
        assert!(other.get(&key).await.is_some() && main.get(&key).await.is_none());
    }
    other.kill();
    until("its check fails", async || {
        client.get("/readyz/etcd-override-0").await.0 == 500
    })
    .await;
    assert_eq!(client.post(MAPS, &object).await.0, 201);
}
