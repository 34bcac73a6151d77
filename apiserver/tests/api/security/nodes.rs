//! What a worker can make the API server do through its Node and its mirror pods.

use http::Method;
use serde_json::{Value, json};

use super::backend::Backend;
use super::server::{Files, Secured};
use crate::cluster::Store;

const PODS: &str = "/api/v1/namespaces/default/pods";

async fn create_node(server: &Secured, name: &str, address: &str, port: u16) -> Value {
    let status = json!({
        "addresses": [{"type": "Hostname", "address": address}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
    });
    server
        .create(
            "/api/v1/nodes",
            json!({"metadata": {"name": name}, "status": status}),
        )
        .await
}

fn pod(name: &str, node: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}]}})
}

async fn start_kubelet(files: &Files) -> (std::sync::Arc<Backend>, u16) {
    let kubelet = Backend::start(files).await;
    kubelet.respond(|path, _| Some(path.into()));
    let port = kubelet.url.rsplit(':').next().unwrap().parse().unwrap();
    (kubelet, port)
}

#[tokio::test]
async fn node_proxy_refuses_loopback_but_logs_work() {
    let (store, files) = (Store::start().await, Files::new());
    let (kubelet, port) = start_kubelet(&files).await;
    let server = Secured::start(&store, &files, "").await;
    for (number, address) in ["127.0.0.1", "localhost", "::ffff:127.0.0.1", "0.0.0.0"]
        .iter()
        .enumerate()
    {
        create_node(&server, &format!("n{number}"), address, port).await;
        for name in [format!("n{number}"), format!("https:n{number}:{port}")] {
            let reply = server
                .get("root", &format!("/api/v1/nodes/{name}/proxy/pods"))
                .await;
            let outcome = (reply.code, reply.json["message"].as_str());
            assert_eq!(outcome, (400, Some("address not allowed")), "{address}");
        }
    }
    assert!(kubelet.requests.lock().is_empty());
    server.create(PODS, pod("p", "n0")).await;
    assert_eq!(
        server.get("root", &format!("{PODS}/p/log")).await.json,
        "/containerLogs/default/p/c"
    );
}

/// Upstream has no such guard.
#[tokio::test]
async fn api_server_refuses_connections_meant_for_a_kubelet() {
    let (store, files, other_files) = (Store::start().await, Files::new(), Files::new());
    let server = Secured::start(&store, &files, "").await;
    let other = Secured::start(&store, &other_files, "").await;
    for (name, port, log) in [
        ("itself", server.port, &files),
        ("other", other.port, &other_files),
    ] {
        create_node(&server, name, "127.0.0.1", port).await;
        server.create(PODS, pod(name, name)).await;
        let reply = server.get("root", &format!("{PODS}/{name}/log")).await;
        assert!(reply.code >= 500, "{}: {}", reply.code, reply.text);
        let refused = async || log.read("log").contains("meant for a kubelet");
        super::server::eventually("the refusal is logged", refused).await;
    }
}

/// A field of a pod's spec and its value.
type Change = (&'static str, Value);

fn volume(kind: &str, source: Value) -> Change {
    ("volumes", json!([{"name": "v", kind: source}]))
}

fn projected(source: Value) -> Change {
    volume("projected", json!({"sources": [source]}))
}

/// Every way to reference an API object, and its name in the refusal.
fn references() -> Vec<(Change, &'static str)> {
    let claim =
        json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}});
    let certificate = json!({"signerName": "a.test/b", "keyType": "ED25519", "credentialBundlePath": "p"});
    vec![
        (("serviceAccountName", json!("default")), "serviceaccounts"),
        (("imagePullSecrets", json!([{"name": "s"}])), "secrets"),
        (volume("configMap", json!({"name": "m"})), "configmaps"),
        (
            (
                "resourceClaims",
                json!([{"name": "c", "resourceClaimTemplateName": "t"}]),
            ),
            "resourceclaims",
        ),
        (
            volume("csi", json!({"driver": "d"})),
            "csidrivers (via CSI volumes)",
        ),
        (
            volume("glusterfs", json!({"endpoints": "e", "path": "p"})),
            "endpoints (via glusterFS volumes)",
        ),
        (
            volume("persistentVolumeClaim", json!({"claimName": "c"})),
            "persistentvolumeclaims",
        ),
        (
            volume("ephemeral", json!({"volumeClaimTemplate": claim})),
            "persistentvolumeclaims (via ephemeral volumes)",
        ),
        (
            projected(json!({"serviceAccountToken": {"path": "t"}})),
            "serviceaccounts (via projected volumes)",
        ),
        (
            projected(json!({"clusterTrustBundle": {"name": "b", "path": "p"}})),
            "clustertrustbundles",
        ),
        (
            projected(json!({"podCertificate": certificate})),
            "podcertificates",
        ),
    ]
}

#[tokio::test]
async fn mirror_pods_need_their_node_as_owner_and_reference_nothing() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "--enable-admission-plugins=NodeRestriction").await;
    let node = create_node(&server, "n1", "n1", 10250).await;
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": node["metadata"]["uid"],
        "controller": true});
    let create = async |owners: Value, (field, value): (&str, Value)| {
        let mut pod = pod("static", "n1");
        pod["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
        pod["metadata"]["ownerReferences"] = owners;
        pod["spec"][field] = value;
        server
            .send("node", Method::POST, &format!("{PODS}?dryRun=All"), &[], &pod)
            .await
    };
    let harmless = async || {
        create(json!([owner]), projected(json!({"downwardAPI": {}})))
            .await
            .code
            == 201
    };
    super::server::eventually("a plain mirror pod is admitted", harmless).await;

    let refusal = "pods \"static\" is forbidden: node \"n1\" can";
    let ownerless = create(json!([]), volume("emptyDir", json!({}))).await;
    let expected = format!("{refusal} only create pods with an owner reference set to itself");
    assert_eq!(ownerless.json["message"], expected);
    for (change, what) in references() {
        let reply = create(json!([owner]), change).await;
        assert_eq!(
            reply.json["message"],
            format!("{refusal} not create pods that reference {what}")
        );
    }
}

#[tokio::test]
async fn unbound_token_request_is_refused_before_the_account_is_read() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "--enable-admission-plugins=NodeRestriction").await;
    let path = "/api/v1/namespaces/default/serviceaccounts/absent/token";
    let reply = server.post("node", path, json!({"spec": {}})).await;
    assert!(reply.text.contains("token not bound to a pod"), "{}", reply.text);
}
