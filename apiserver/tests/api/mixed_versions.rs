//! A server holds back the APIs of its minor version while an older one shares the store.

use http::Method;
use http_body_util::BodyExt;
use keelson_machinery::time;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::wait::until;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const PODS: &str = "/api/v1/namespaces/default/pods?dryRun=All";
const REGISTERED: &str = "/apis/apiregistration.k8s.io/v1/apiservices/v1.storagemigration.k8s.io";

/// Writes the identity Lease of a server on the host `other`. Release 0.3.0 and upstream have no version in the holder.
async fn renew_other(store: &Store, holder: &str, served: &str) {
    let labels =
        json!({"apiserver.kubernetes.io/identity": "kube-apiserver", "kubernetes.io/hostname": "other"});
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "apiserver-other", "namespace": "kube-system", "uid": "u", "labels": labels,
            "annotations": {"keelson.io/served-version": served}},
        "spec": {"holderIdentity": holder, "leaseDurationSeconds": 3_600,
            "renewTime": time::format_micro(jiff::Timestamp::now())},
    });
    let key = "/registry/leases/kube-system/apiserver-other";
    store.put(key, lease.to_string().into()).await.unwrap();
}

async fn text(client: &Client, path: &str) -> String {
    let body = client.send(Method::GET, path, &[], "").await.collect().await;
    String::from_utf8(body.unwrap().to_bytes().into()).unwrap()
}

fn pod() -> Value {
    let sources = json!([{"clusterTrustBundle": {"name": "b", "path": "p"}}]);
    json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "projected": {"sources": sources}}]}})
}

async fn assert_serves_additions(client: &Client, expected: bool) {
    for (version, resource) in [
        ("certificates.k8s.io/v1", "clustertrustbundles"),
        ("certificates.k8s.io/v1", "podcertificaterequests"),
        ("resource.k8s.io/v1", "devicetaintrules"),
        ("storagemigration.k8s.io/v1", "storageversionmigrations"),
    ] {
        let discovered = text(client, &format!("/apis/{version}")).await;
        assert_eq!(discovered.contains(resource), expected, "{discovered}");
        let (code, _) = client.get(&format!("/apis/{version}/{resource}")).await;
        assert_eq!(code, if expected { 200 } else { 404 }, "{resource}");
    }
    for (path, mention) in [
        ("/apis", "storagemigration"),
        ("/openapi/v3", "storagemigration"),
        ("/openapi/v3/apis/certificates.k8s.io/v1", "/clustertrustbundles"),
    ] {
        assert_eq!(text(client, path).await.contains(mention), expected, "{path}");
    }
    let (code, answer) = client.post(PODS, &pod()).await;
    assert_eq!(code, if expected { 201 } else { 422 }, "{answer}");
    let queue = json!({"metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"}});
    let autoscaler = json!({"metadata": {"generateName": "a"}, "spec": {"minReplicas": 0, "maxReplicas": 1,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
        "metrics": [{"type": "External", "external": queue}]}});
    let path = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let (code, answer) = client.post(path, &autoscaler).await;
    assert_eq!(code, if expected { 201 } else { 422 }, "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_back_new_apis_until_the_last_server_is_upgraded() {
    let store = Store::start().await;
    renew_other(&store, "apiserver-other_1", "").await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    assert_serves_additions(&client, false).await;
    assert_eq!(client.get(REGISTERED).await.0, 404);
    assert_eq!(
        client.post(PODS, &pod()).await.1["message"],
        "Pod \"p\" is invalid: spec.volumes[0].projected.sources[0].clusterTrustBundle: Forbidden: \
         cannot be used until every API server of the cluster is upgraded to 1.37"
    );
    let awaited = "keelson_apiserver_awaited_server{server=\"other\"} 1";
    assert!(text(&client, "/metrics").await.contains(awaited));
    assert!(
        text(&client, LEASES)
            .await
            .contains(r#""keelson.io/waiting-for":"other""#)
    );
    let schemas = async || {
        let (_, index) = client.get("/openapi/v3").await;
        index["paths"]["apis/certificates.k8s.io/v1"].clone()
    };
    let held_back_schemas = schemas().await;

    renew_other(&store, "apiserver-other_2_v1.37", "v1.36").await;
    until("the new group is registered", async || {
        client.get(REGISTERED).await.0 == 200
    })
    .await;
    assert_serves_additions(&client, true).await;
    assert_ne!(schemas().await, held_back_schemas, "clients cache by this URL");
    assert!(!text(&client, "/metrics").await.contains(awaited));

    // A rollback of the other server withdraws nothing, also after a restart. It removes the group's APIService.
    renew_other(&store, "apiserver-other_3", "v1.37").await;
    assert_eq!(client.delete(REGISTERED, &Value::Null).await.0, 200);
    server.stop().await;
    let restarted = Server::start(&store).await;
    assert_serves_additions(&restarted.client().await, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_new_apis_as_soon_as_another_server_does() {
    let store = Store::start().await;
    let master_lease = r#"{"kind":"Endpoints","apiVersion":"v1","metadata":{"creationTimestamp":null}}"#;
    store
        .put("/registry/masterleases/127.0.0.9", master_lease.into())
        .await
        .unwrap();
    let server = Server::start(&store).await;
    let client = server.client().await;
    let bundles = "/apis/certificates.k8s.io/v1/clustertrustbundles";
    assert_eq!(client.get(bundles).await.0, 404);
    renew_other(&store, "apiserver-other_1_v1.37", "v1.37").await;
    assert_eq!(client.get(bundles).await.0, 200);
}
