//! Faults that were published for upstream's API server; see `docs/reference/advisories.md`.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::backend::Backend;
use super::server::{CONFIG_MAPS, Files, RBAC, Secured, eventually};
use crate::cluster::{self, Store};

#[tokio::test]
async fn logs_no_token_at_the_highest_verbosity() {
    let (store, files) = (Store::start().await, Files::new());
    let webhook = Backend::start(&files).await;
    webhook.review(|spec| {
        Some(json!({"authenticated": spec["token"] == "valid-secret", "user": {"username": "eve"}}))
    });
    let flags = "--v=10 --authentication-token-webhook-config-file=backend.conf";
    let server = Secured::start(&store, &files, flags).await;
    assert_eq!(server.user_of("valid-secret").await["username"], "eve");
    assert_eq!(server.user_of("wrong-secret").await, Value::Null);
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    server.create(accounts, json!({"metadata": {"name": "a"}})).await;
    let issued = server.create(&format!("{accounts}/a/token"), json!({})).await;
    let issued = issued["status"]["token"].as_str().unwrap();
    assert_eq!(server.get(issued, &format!("{CONFIG_MAPS}/last")).await.code, 404);
    eventually("the last request is logged", async || {
        files.read("log").contains("configmaps/last")
    })
    .await;
    let log = files.read("log");
    for token in ["valid-secret", "wrong-secret", "for-the-webhook", issued] {
        assert!(!log.contains(token), "{token} is in the log");
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Sends the frames on a new HTTP/2 connection. Returns the code of the server's GOAWAY, if it sends one before it
/// has answered a final ping.
async fn goaway_after(server: &Secured, files: &Files, frames: Vec<u8>) -> Option<u8> {
    let address = SocketAddr::from(([127, 0, 0, 1], server.port));
    let stream = cluster::connect(address, cluster::tls_config(files.dir(), "h2")).await;
    let (mut reader, mut writer) = tokio::io::split(stream);
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let bytes = [preface, frame(4, 0, 0, &[]), frames, frame(6, 0, 0, b"the last")].concat();
    tokio::spawn(async move { writer.write_all(&bytes).await.and(writer.flush().await) });
    loop {
        let mut head = [0; 9];
        reader.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        reader.read_exact(&mut payload).await.unwrap();
        match head[3] {
            6 if payload == b"the last" => return None,
            7 => return Some(payload[7]),
            _ => {}
        }
    }
}

#[tokio::test]
async fn survives_floods_of_http2_pings_and_resets() {
    const ENHANCE_YOUR_CALM: u8 = 11;
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    let pings = frame(6, 0, 0, &[0; 8]).repeat(5_000);
    assert_eq!(goaway_after(&server, &files, pings).await, None);
    // GET https://x/, which the client cancels at once.
    let cancelled = |stream| {
        [
            frame(1, 5, stream, b"\x82\x87\x84\x01\x01x"),
            frame(3, 0, stream, &[0, 0, 0, 8]),
        ]
        .concat()
    };
    let resets = (0..200).flat_map(|number| cancelled(2 * number + 1)).collect();
    assert_eq!(
        goaway_after(&server, &files, resets).await,
        Some(ENHANCE_YOUR_CALM)
    );
    assert_eq!(server.get("root", CONFIG_MAPS).await.code, 200);
}

#[tokio::test]
async fn webhooks_see_the_true_old_state_of_a_node() {
    let (store, files) = (Store::start().await, Files::new());
    let webhook = Backend::start(&files).await;
    webhook.respond(|_, review| {
        let response = json!({"uid": review["request"]["uid"], "allowed": true});
        Some(json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response}))
    });
    let server = Secured::start(&store, &files, "").await;
    let client = json!({"url": webhook.url, "caBundle": STANDARD.encode(files.read("backend.crt"))});
    let configuration = crate::webhooks::configuration("nodes", client, "nodes", json!({}));
    server
        .create(
            "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
            configuration,
        )
        .await;
    let node = json!({"metadata": {"name": "n", "labels": {"a": "old"}},
        "spec": {"taints": [{"key": "old", "effect": "NoSchedule"}]}});
    let old = server.create("/api/v1/nodes", node).await;
    let change =
        json!({"metadata": {"labels": {"a": "new"}}, "spec": {"taints": null, "unschedulable": true}});
    let update = || {
        webhook
            .requests
            .lock()
            .iter()
            .find(|review| review["request"]["operation"] == "UPDATE")
            .cloned()
    };
    eventually("the webhook is called", async || {
        server
            .send("root", Method::PATCH, "/api/v1/nodes/n?dryRun=All", &[], &change)
            .await;
        update().is_some()
    })
    .await;
    let seen = &update().unwrap()["request"]["oldObject"];
    assert_eq!(
        (&seen["metadata"]["labels"], &seen["spec"]),
        (&old["metadata"]["labels"], &old["spec"])
    );
}

#[tokio::test]
async fn namespace_administrators_cannot_write_endpoints() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "--authorization-mode=RBAC").await;
    let mut writable = Vec::new();
    for role in ["admin", "edit"] {
        let role = server
            .get("root", &format!("{RBAC}/clusterroles/system:aggregate-to-{role}"))
            .await
            .json;
        let writes = role["rules"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|rule| rule["verbs"] != json!(["get", "list", "watch"]));
        writable.extend(writes.flat_map(|rule| rule["resources"].as_array().unwrap().clone()));
    }
    let may_write =
        ["services", "endpoints", "endpointslices"].map(|resource| writable.contains(&resource.into()));
    assert_eq!(may_write, [true, false, false]);
}

#[tokio::test]
async fn serves_no_cluster_scoped_or_foreign_object_below_a_namespace() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    for (kind, plural, scope) in [("Door", "doors", "Cluster"), ("Key", "keys", "Namespaced")] {
        let version = json!({"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object"}}});
        let spec = json!({"group": "example.com", "scope": scope, "names": {"plural": plural, "kind": kind},
            "versions": [version]});
        let definition = json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": spec});
        server
            .create(
                "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
                definition,
            )
            .await;
        let path = format!("/apis/example.com/v1/{plural}");
        eventually("the kind is served", async || {
            server.get("root", &path).await.code == 200
        })
        .await;
    }
    let door = json!({"apiVersion": "example.com/v1", "kind": "Door", "metadata": {"name": "private-door"}});
    server.create("/apis/example.com/v1/doors", door).await;
    for path in [
        "namespaces/default/doors/private-door",
        "namespaces/default/doors",
    ] {
        assert_eq!(
            server
                .get("root", &format!("/apis/example.com/v1/{path}"))
                .await
                .code,
            404,
            "{path}"
        );
    }
    for path in [
        "namespaces/../keys",
        "namespaces/%2e%2e/keys?limit=1",
        "namespaces/..%2fdoors/keys",
    ] {
        let reply = server.get("root", &format!("/apis/example.com/v1/{path}")).await;
        assert!(!reply.text.contains("private-door"), "{path}: {}", reply.text);
    }
}
