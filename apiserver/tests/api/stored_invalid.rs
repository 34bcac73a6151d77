//! Objects in which an earlier release stored a value that is refused today.

use http::Method;
use keelson_schema::protobuf;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::hook::Hook;
use crate::odd_values::{PROTOBUF, send, served, within};
use crate::protobuf_client::Typed;
use crate::webhooks::{configuration, register};

const NAMESPACE: &str = "/api/v1/namespaces/default";
const PODS: &str = "/api/v1/namespaces/default/pods";
const JSON: &str = "application/json";

fn pod(name: &str, memory: &str) -> Value {
    let container = json!({"name": "c", "image": "i", "resources": {"limits": {"memory": memory}}});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}})
}

/// Creates a core object, and then replaces `valid` with `invalid` in its stored text.
async fn plant(
    store: &Store,
    client: &Client,
    resource: &str,
    object: &Value,
    [valid, invalid]: [&str; 2],
) -> String {
    let (code, answer) = client.post(&format!("{NAMESPACE}/{resource}"), object).await;
    assert_eq!(code, 201, "{answer}");
    let name = object["metadata"]["name"].as_str().unwrap();
    let key = format!("/registry/{resource}/default/{name}");
    let stored = String::from_utf8(store.get(&key).await.unwrap().into()).unwrap();
    store
        .put(&key, stored.replace(valid, invalid).into())
        .await
        .unwrap();
    let path = format!("{NAMESPACE}/{resource}/{name}");
    assert!(client.get(&path).await.1.to_string().contains(invalid));
    path
}

async fn plant_pod(store: &Store, client: &Client, name: &str) -> String {
    plant(store, client, "pods", &pod(name, "777Mi"), ["777Mi", "junk"]).await
}

/// The types and objects of all events of a protobuf watch, which must end by itself.
async fn events_until_end(client: &Client, path: &str) -> Vec<(String, Value)> {
    let response = client.send(Method::GET, path, &[("accept", PROTOBUF)], "").await;
    let body = http_body_util::Limited::new(response.into_body(), 1 << 20);
    let body = tokio::time::timeout(
        std::time::Duration::from_secs(60),
        http_body_util::BodyExt::collect(body),
    );
    let bytes = body.await.unwrap().unwrap().to_bytes();
    let mut rest = &bytes[..];
    let next = || {
        let length = u32::from_be_bytes(rest.split_off(..4)?.try_into().unwrap());
        let (kind, object) =
            protobuf::decode_watch_event(rest.split_off(..length as usize).unwrap()).unwrap();
        Some((kind.to_owned(), protobuf::decode(object).unwrap()))
    };
    std::iter::from_fn(next).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_pod_is_named_by_lists_and_ends_watches_once() {
    let store = Store::start().await;
    let first = Server::start(&store).await;
    let client = first.client().await;
    let since = client.post(PODS, &pod("a", "1Mi")).await.1["metadata"]["resourceVersion"].take();
    plant_pod(&store, &client, "bad").await;
    client.post(PODS, &pod("c", "1Mi")).await;
    let names_pod = |status: &Value| {
        status["message"]
            .as_str()
            .unwrap()
            .contains(r#"pods "default/bad""#)
    };
    for (query, code) in [
        (String::new(), 500),
        (format!("&resourceVersion={}", since.as_str().unwrap()), 410),
    ] {
        let events = events_until_end(&client, &format!("{PODS}?watch=true{query}")).await;
        let kinds: Vec<&str> = events.iter().map(|(kind, _)| kind.as_str()).collect();
        assert_eq!(kinds, ["ADDED", "ERROR"]);
        assert!(
            events[1].1["code"] == code && names_pod(&events[1].1),
            "{events:?}"
        );
    }
    let restarted = Server::start(&store).await;
    let typed = Typed(restarted.client().await);
    let (code, status) = typed.get(PODS).await;
    assert!(code == 500 && names_pod(&status), "{status}");
    for (code, list) in [typed.list_metadata(PODS).await, typed.0.get(PODS).await] {
        assert_eq!(
            (code.as_u16(), list["items"].as_array().map(Vec::len)),
            (200, Some(3))
        );
    }
    assert_eq!(
        send(&typed.0, Method::DELETE, PODS, [JSON, PROTOBUF], Vec::new())
            .await
            .0,
        200
    );
    assert_eq!(typed.get(PODS).await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn unchanged_invalid_value_blocks_no_write() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let path = plant_pod(&store, &client, "bad").await;
    let stored = client.get(&path).await.1;
    let label = |value: &str| json!({"metadata": {"labels": {"a": value}}});
    let resources = &stored["spec"]["containers"][0]["resources"];
    let status = json!({"status": {"containerStatuses": [{"name": "c", "resources": resources}]}});
    let applied =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bad", "labels": {"b": "1"}}});
    let hold = json!([{"op": "add", "path": "/metadata/finalizers", "value": ["example.com/f"]}]);
    for (code, answer) in [
        client.put(&path, &stored).await,
        client.patch(&path, "merge-patch", &label("1")).await,
        client.patch(&path, "strategic-merge-patch", &label("2")).await,
        client.patch(&path, "json-patch", &hold).await,
        client.apply(&format!("{path}?fieldManager=m"), &applied).await,
        client
            .patch(&format!("{path}/status"), "strategic-merge-patch", &status)
            .await,
    ] {
        assert_eq!(code, 200, "{answer}");
    }
    let mut spread = client.get(&path).await.1;
    spread["spec"]["containers"][0]["resources"]["limits"]["cpu"] = "junk".into();
    assert_eq!(client.put(&format!("{path}/resize"), &spread).await.0, 400);
    assert_eq!(
        client
            .patch(&format!("{path}/resize"), "merge-patch", &spread)
            .await
            .0,
        422
    );

    register(
        &client,
        "mutating",
        &configuration("m", hook.at("label"), "pods", json!({})),
    )
    .await;
    let (code, answer) = client.patch(&path, "merge-patch", &label("3")).await;
    assert!(
        code == 200 && answer["metadata"]["labels"]["by"] == "hook",
        "{answer}"
    );
    assert_eq!(
        send(&client, Method::DELETE, &path, [JSON, PROTOBUF], Vec::new())
            .await
            .0,
        200
    );
    let release = json!({"metadata": {"finalizers": null}});
    assert_eq!(client.patch(&path, "merge-patch", &release).await.0, 200);
    assert_eq!(client.get(&path).await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn event_before_year_zero_is_listed_and_can_be_repaired() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let typed = Typed(server.client().await);
    let (valid, invalid) = ("1977-12-31T10:00:00Z", "-001-12-31T10:00:00Z");
    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}, "firstTimestamp": valid});
    let path = plant(&store, &typed.0, "events", &event, [valid, invalid]).await;
    for list in ["/api/v1/events", "/apis/events.k8s.io/v1/events"] {
        assert_eq!(typed.get(list).await.0, 200, "{list}");
    }
    let mut event = typed.get(&path).await.1;
    event["count"] = 2.into();
    assert_eq!(typed.update(&path, &event).await.1["firstTimestamp"], invalid);
    let repair = json!({"firstTimestamp": valid});
    assert_eq!(
        typed.0.patch(&path, "merge-patch", &repair).await.1["firstTimestamp"],
        valid
    );
    event["metadata"]["resourceVersion"] = "".into();
    assert_eq!(
        typed.update(&path, &event).await.0,
        400,
        "the value cannot come back"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn guard_with_an_invalid_amount_refuses_pods_until_it_is_repaired() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let limits = json!({"limits": [{"type": "Pod", "max": {"memory": "777Mi"}}]});
    for (resource, spec) in [
        ("limitranges", limits),
        ("resourcequotas", json!({"hard": {"limits.memory": "777Mi"}})),
    ] {
        let object = json!({"metadata": {"name": "guard"}, "spec": spec});
        let path = plant(&store, &client, resource, &object, ["777Mi", "junk"]).await;
        // A list waits for the cache, from which admission reads.
        client.get(&format!("{NAMESPACE}/{resource}")).await;
        let (code, refusal) = client.post(PODS, &pod(resource, "1Mi")).await;
        assert!(
            code == 403 && refusal["message"].as_str().unwrap().contains("guard"),
            "{refusal}"
        );
        for patch in [json!({"metadata": {"labels": {"a": "b"}}}), object] {
            let (code, answer) = client.patch(&path, "merge-patch", &patch).await;
            assert_eq!(code, 200, "{answer}");
        }
        client.get(&format!("{NAMESPACE}/{resource}")).await;
        assert_eq!(client.post(PODS, &pod(resource, "1Mi")).await.0, 201);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn validation_refuses_an_invalid_amount_that_admission_copied() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let class = r#"{"kind":"RuntimeClass","apiVersion":"node.k8s.io/v1","metadata":{"name":"r"},"handler":"h",
        "overhead":{"podFixed":{"memory":"junk"}}}"#;
    store
        .put("/registry/runtimeclasses/r", format!("{class}\n").into())
        .await
        .unwrap();
    assert_eq!(client.get("/apis/node.k8s.io/v1/runtimeclasses").await.0, 200);
    let mut pod = pod("p", "1Mi");
    pod["spec"]["runtimeClassName"] = "r".into();
    let (code, refusal) = client.post(PODS, &pod).await;
    assert!(
        code == 422 && refusal["message"].as_str().unwrap().contains("junk"),
        "{refusal}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_and_unreadable_objects_are_reported_until_they_are_gone() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    client.post(PODS, &pod("good", "1Mi")).await;
    let path = plant_pod(&store, &client, "bad").await;
    store
        .put("/registry/configmaps/default/torn", "{".into())
        .await
        .unwrap();
    let reported = async || {
        // A list waits for the cache.
        client.get(PODS).await;
        let report = client.get("/debug/invalid_objects").await.1;
        let objects = report["objects"].as_array().unwrap().iter();
        let mut names = Vec::from_iter(objects.map(|one| json!([one["resource"], one["key"]]).to_string()));
        assert_eq!(report["count"], names.len());
        names.sort();
        names
    };
    let (torn, bad) = (r#"["configmaps","default/torn"]"#, r#"["pods","default/bad"]"#);
    for _ in 0..2 {
        assert_eq!(reported().await, [torn, bad]);
    }
    assert_eq!(client.delete(&path, &Value::Null).await.0, 200);
    assert_eq!(reported().await, [torn]);
}

#[tokio::test(flavor = "multi_thread")]
async fn values_that_upstream_stores_are_served_and_block_no_write() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let metadata = [within(&[1], b"a"), within(&[3], b"default"), within(&[5], b"u")].concat();
    let framed = |api_version, kind, rest: Vec<u8>| {
        protobuf::frame(api_version, kind, &[within(&[1], &metadata), rest].concat())
    };
    let lease = |seconds: i64| {
        let mut time = vec![1 << 3];
        prost::encoding::encode_varint(seconds as u64, &mut time);
        framed("coordination.k8s.io/v1", "Lease", within(&[2, 4], &time))
    };
    let map = framed(
        "v1",
        "ConfigMap",
        within(&[2], &[within(&[1], b"k"), within(&[2], b"caf\xe9")].concat()),
    );
    let revision =
        b"{\"kind\":\"ControllerRevision\",\"apiVersion\":\"apps/v1\",\"metadata\":{\"name\":\"a\",\
        \"namespace\":\"default\",\"uid\":\"u\"},\"data\":{\"k\":\"\\ud800\xff\"},\"revision\":1}\n";
    let leases = ("apis/coordination.k8s.io/v1", "leases", "/spec/renewTime");
    for ((root, resource, field), stored, shown) in [
        (("api/v1", "configmaps", "/data/k"), map, "caf\u{fffd}"),
        (
            ("apis/apps/v1", "controllerrevisions", "/data/k"),
            revision.into(),
            "\u{fffd}\u{fffd}",
        ),
        (leases, lease(253_402_300_799), "9999-12-31T23:59:59.000000Z"),
        (leases, lease(253_402_300_800), "10000-01-01T00:00:00.000000Z"),
        (leases, lease(i64::MAX), "292277026596-12-04T15:30:07.000000Z"),
        (leases, lease(-400_000_000_000), "-10706-07-03T08:53:20.000000Z"),
    ] {
        store
            .put(&format!("/registry/{resource}/default/a"), stored.into())
            .await
            .unwrap();
        let list = format!("/{root}/namespaces/default/{resource}");
        let (path, typed) = (format!("{list}/a"), Typed(client.clone()));
        for (code, list) in [client.get(&list).await, typed.get(&list).await] {
            assert_eq!(
                (code.as_u16(), list["items"][0].pointer(field)),
                (200, Some(&shown.into()))
            );
        }
        served::assert_watched(&client, &format!("{list}?"), 1).await;
        let label = json!({"metadata": {"labels": {"a": "b"}}});
        for (code, answer) in [
            typed.update(&path, &typed.get(&path).await.1).await,
            client.patch(&path, "merge-patch", &label).await,
        ] {
            assert_eq!(
                (code.as_u16(), answer.pointer(field)),
                (200, Some(&shown.into())),
                "{answer}"
            );
        }
        assert_eq!(client.delete(&path, &Value::Null).await.0, 200);
    }
}
