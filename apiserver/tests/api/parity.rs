//! Edge cases of the generic verbs and of Service allocation in which clients rely on upstream's behaviour.

use futures::StreamExt;
use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::{Server, Store, next_frame};
use crate::wait::until;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SERVICES: &str = "/api/v1/namespaces/default/services";

#[tokio::test(flavor = "multi_thread")]
async fn create_checks_names_versions_and_uids() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let object = json!({"metadata": {"name": "a", "resourceVersion": "5"}});
    assert_eq!(
        client.post(MAPS, &object).await.1["message"],
        "resourceVersion should not be set on objects to be created"
    );
    let endpoints = "/api/v1/namespaces/default/endpoints/a";
    assert_eq!(
        client
            .put(endpoints, &json!({"metadata": {"name": "a", "uid": "u"}}))
            .await
            .0,
        409
    );
    assert_eq!(client.put(endpoints, &object).await.0, 201);
    let object = json!({"metadata": {"name": "a", "resourceVersion": "0", "finalizers": ["a.b/c"]}});
    assert_eq!(client.post(MAPS, &object).await.0, 201);
    assert_eq!(client.post(&format!("{MAPS}?dryRun=All"), &object).await.0, 409);
    client.delete(&format!("{MAPS}/a"), &Value::Null).await;
    assert_eq!(
        client.post(MAPS, &object).await.1["message"],
        r#"object is being deleted: configmaps "a" already exists"#
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_expires_a_continue_token() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let create = async |name: &str| client.post(MAPS, &json!({"metadata": {"name": name}})).await;
    let next = |list: &Value| {
        format!(
            "{MAPS}?limit=1&continue={}",
            list["metadata"]["continue"].as_str().unwrap()
        )
    };
    create("a").await;
    create("b").await;
    let (_, first) = client.get(&format!("{MAPS}?limit=1")).await;
    create("c").await;
    store.compact().await.unwrap();
    let response = client
        .send(
            Method::GET,
            &next(&first),
            &[("accept", "application/vnd.kubernetes.protobuf")],
            "",
        )
        .await;
    let status = keelson_schema::protobuf::decode(&response.collect().await.unwrap().to_bytes()).unwrap();
    assert_eq!(status["reason"], "Expired");
    let (_, second) = client.get(&next(&status)).await;
    assert_eq!(second["metadata"]["remainingItemCount"], 1);
    create("d").await;
    let (_, third) = client.get(&next(&second)).await;
    assert_eq!(third["items"][0]["metadata"]["name"], "c");
    assert_eq!(
        third["metadata"],
        json!({"resourceVersion": second["metadata"]["resourceVersion"]})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn table_bookmarks_of_every_resource_have_a_row() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let query = "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true&labelSelector=none";
    for info in keelson_schema::resources::all()
        .iter()
        .filter(|info| info.by_default && info.has_verb("watch"))
    {
        let root = if info.group.is_empty() { "api" } else { "apis" };
        let path = format!(
            "/{root}/{}/{}?{query}",
            info.group_version_kind().api_version(),
            info.resource
        );
        let mut body = client
            .send(
                Method::GET,
                &path,
                &[("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")],
                "",
            )
            .await
            .into_body();
        let event: Value = serde_json::from_slice(&next_frame(&mut body).await).unwrap();
        let annotations = &event["object"]["rows"][0]["object"]["metadata"]["annotations"];
        assert_eq!(annotations["k8s.io/initial-events-end"], "true", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn custom_resources_have_typed_list_items_and_defaulted_status() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let status = json!({"type": "object", "default": {},
        "properties": {"phase": {"type": "string", "default": "New"}}});
    let definition = json!({"metadata": {"name": "doors.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "doors", "kind": "Door"},
        "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"status": status}}}}],
    }});
    assert_eq!(
        client
            .post(
                "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
                &definition
            )
            .await
            .0,
        201
    );
    let doors = "/apis/example.com/v1/doors";
    until("the CRD is served", async || client.get(doors).await.0 == 200).await;
    let (_, door) = client
        .post(
            doors,
            &json!({"apiVersion": "example.com/v1", "kind": "Door", "metadata": {"name": "a"}}),
        )
        .await;
    assert_eq!(door["status"]["phase"], "New");
    assert_eq!(client.get(doors).await.1["items"][0], door);
}

#[tokio::test(flavor = "multi_thread")]
async fn scale_writes_own_the_replicas_field() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let path = "/api/v1/namespaces/default/replicationcontrollers/a";
    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let object = json!({"apiVersion": "v1", "kind": "ReplicationController", "metadata": {"name": "a"},
        "spec": {"replicas": 1, "template": template}});
    let apply = async || {
        client
            .apply(&format!("{path}?fieldManager=owner"), &object)
            .await
            .1["message"]
            .clone()
    };
    assert!(apply().await.is_null());
    client
        .patch(
            &format!("{path}/scale?fieldManager=patcher"),
            "merge-patch",
            &json!({"spec": {"replicas": 2}}),
        )
        .await;
    assert!(
        apply()
            .await
            .as_str()
            .unwrap()
            .contains(r#""patcher" with subresource "scale""#)
    );
    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "a"},
        "spec": {"replicas": 3}});
    for (force, code) in [(false, 409), (true, 200)] {
        assert_eq!(
            client
                .apply(
                    &format!("{path}/scale?fieldManager=applier&force={force}"),
                    &scale
                )
                .await
                .0,
            code
        );
    }
    assert!(
        apply()
            .await
            .as_str()
            .unwrap()
            .contains(r#""applier" with subresource "scale""#)
    );
}

fn service(mut spec: Value) -> Value {
    spec["ports"] = json!([{"name": "tcp", "port": 53}, {"name": "udp", "port": 53, "protocol": "UDP"}]);
    json!({"metadata": {"name": "a"}, "spec": spec})
}

#[tokio::test(flavor = "multi_thread")]
async fn services_get_only_configured_families_and_share_node_ports() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for (spec, expected) in [
        (
            json!({"ipFamilyPolicy": "RequireDualStack"}),
            "this cluster is not configured for dual-stack services",
        ),
        (
            json!({"ipFamilies": ["IPv6"]}),
            r#""IPv6": not configured on this cluster"#,
        ),
        (
            json!({"ipFamilies": ["IPv4", "IPv6"]}),
            "when multiple IP families are specified",
        ),
        (
            json!({"clusterIP": "fd00::1"}),
            "IPv6 is not configured on this cluster",
        ),
    ] {
        let (_, status) = client.post(SERVICES, &service(spec)).await;
        assert!(
            status["message"].as_str().unwrap().ends_with(expected),
            "{status}"
        );
    }
    let (_, made) = client
        .post(
            SERVICES,
            &service(json!({"type": "NodePort", "ipFamilyPolicy": "PreferDualStack"})),
        )
        .await;
    assert_eq!(made["spec"]["ipFamilies"], json!(["IPv4"]));
    let ports = &made["spec"]["ports"];
    assert_eq!(ports[0]["nodePort"].as_u64().unwrap(), ports[1]["nodePort"]);
    let spec = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports});
    assert_eq!(
        client
            .post(SERVICES, &json!({"metadata": {"name": "b"}, "spec": spec}))
            .await
            .0,
        422
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn services_change_between_single_and_dual_stack() {
    let store = Store::start().await;
    let server = Server::start_with(
        &store,
        "127.0.0.1",
        &["--service-cluster-ip-range=fd00::/112".to_owned()],
    )
    .await;
    let client = server.client().await;
    client
        .post(SERVICES, &service(json!({"ipFamilies": ["IPv6"]})))
        .await;
    for (policy, families) in [
        ("PreferDualStack", vec!["IPv6", "IPv4"]),
        ("SingleStack", vec!["IPv6"]),
    ] {
        let (_, changed) = client
            .patch(
                &format!("{SERVICES}/a"),
                "merge-patch",
                &json!({"spec": {"ipFamilyPolicy": policy}}),
            )
            .await;
        assert_eq!(changed["spec"]["ipFamilies"], json!(families), "{changed}");
        assert_eq!(
            changed["spec"]["clusterIPs"].as_array().unwrap().len(),
            families.len()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_checks_have_upstream_names() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for endpoint in ["healthz", "livez", "readyz"] {
        for check in [
            "autoregister-completion",
            "poststarthook/bootstrap-controller",
            "poststarthook/crd-informer-synced",
            "poststarthook/storage-readiness",
        ] {
            assert_eq!(client.get(&format!("/{endpoint}/{check}")).await.0, 200);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn min_request_timeout_ends_watches() {
    let store = Store::start().await;
    let server = Server::start_with(&store, "127.0.0.1", &["--min-request-timeout=1".to_owned()]).await;
    server
        .client()
        .await
        .watch(&format!("{MAPS}?watch=true"))
        .await
        .ended()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_over_websocket_send_one_event_per_message() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for name in ["a", "b"] {
        client.post(MAPS, &json!({"metadata": {"name": name}})).await;
    }
    let url = format!("wss://localhost{MAPS}?watch=1");
    let (mut socket, _) = tokio_tungstenite::client_async(url, server.raw().await)
        .await
        .unwrap();
    client.delete(&format!("{MAPS}/a"), &Value::Null).await;
    for expected in ["ADDED", "ADDED", "DELETED"] {
        let message = socket.next().await.unwrap().unwrap();
        assert!(message.is_text());
        assert_eq!(
            serde_json::from_slice::<Value>(&message.into_data()).unwrap()["type"],
            expected
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_and_deletes_check_identity_and_options() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let path = format!("{MAPS}/a");
    client.post(MAPS, &json!({"metadata": {"name": "a"}})).await;
    for (metadata, put, patch) in [
        (json!({"name": null}), 400, 400),
        (json!({"name": "a", "uid": "x"}), 409, 422),
        (json!({"name": "a", "resourceVersion": "x"}), 500, 500),
        (json!({"name": "a", "deletionGracePeriodSeconds": 3}), 422, 422),
    ] {
        let body = json!({"metadata": metadata});
        assert_eq!(client.put(&path, &body).await.0, put, "{body}");
        assert_eq!(client.patch(&path, "merge-patch", &body).await.0, patch, "{body}");
    }
    assert_eq!(client.put(MAPS, &json!({})).await.0, 405);
    for (query, body, code) in [
        ("uid=x", Value::Null, 409),
        ("dryRun=x", Value::Null, 422),
        ("", json!({"dryRun": "All"}), 400),
        ("", json!({"gracePeriodSeconds": "0"}), 400),
        ("", json!({"preconditions": {"uid": 1}}), 400),
        ("", json!([]), 400),
        ("dryRun=All", Value::Null, 200),
    ] {
        let (got, status) = client.delete(&format!("{path}?{query}"), &body).await;
        assert_eq!(
            (got.as_u16(), &status["kind"]),
            (code, &json!("Status")),
            "{query}"
        );
    }
    assert_eq!(client.get(&path).await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn query_may_have_unescaped_comparisons() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let mut stream = server.raw().await;
    let head = format!("GET {MAPS}?labelSelector=a>1,b<2 HTTP/1.1\r\nhost: x\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_reads_null_as_no_options() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let path = format!("{MAPS}/a");
    for (target, content_type) in [
        (path.as_str(), "application/json"),
        (path.as_str(), "application/yaml"),
        (MAPS, "application/json"),
    ] {
        client.post(MAPS, &json!({"metadata": {"name": "a"}})).await;
        let headers = [("content-type", content_type)];
        let response = client.send(Method::DELETE, target, &headers, "null").await;
        assert_eq!(response.status(), 200, "{target} {content_type}");
        assert_eq!(client.get(&path).await.0, 404, "{target} {content_type}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn managed_fields_use_the_version_of_the_request() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let path = |version| {
        format!(
            "/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers/a?fieldManager={version}"
        )
    };
    let object = json!({"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "a"},
        "spec": {
        "maxReplicas": 2, "targetCPUUtilizationPercentage": 50,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
    }});
    let (_, made) = client.apply(&path("v1"), &object).await;
    let entry = &made["metadata"]["managedFields"][0];
    assert_eq!(entry["apiVersion"], "autoscaling/v1", "{made}");
    assert!(entry["fieldsV1"]["f:spec"]["f:targetCPUUtilizationPercentage"].is_object());
    let patch =
        json!([{"op": "replace", "path": "/spec/metrics/0/resource/target/averageUtilization", "value": 60}]);
    assert_eq!(client.patch(&path("v2"), "json-patch", &patch).await.0, 200);
    assert_eq!(client.apply(&path("v1"), &object).await.0, 409);
}
