//! Who may request pod certificates, issue them and publish trust bundles.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use keelson_machinery::time::format_rfc3339;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};

use super::server::{Files, Reply, Secured};
use crate::cluster::Store;
use crate::samples::sample;

const GROUP: &str = "certificates.k8s.io";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";
const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";
const FLAGS: &str = "--authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction";

#[track_caller]
fn assert_refused(reply: &Reply, code: u16, part: &str) {
    assert!(reply.code == code && reply.text.contains(part), "{}", reply.text);
}

/// Creates a pod that mounts a certificate of `a.b/c`, and returns the request that node `n1` would make for it.
async fn request_for_new_pod(server: &Secured, name: &str, node: &str, key: &KeyPair) -> Value {
    let source = json!({"podCertificate": {"signerName": "a.b/c", "keyType": "ECDSAP256", "keyPath": "key"}});
    let pod = json!({"metadata": {"name": name}, "spec": {
        "nodeName": node, "serviceAccountName": "s", "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "projected": {"sources": [source]}}],
    }});
    let pod = server.create("/api/v1/namespaces/default/pods", pod).await;
    let uid = async |path| server.get("root", path).await.json["metadata"]["uid"].take();
    let stub = CertificateParams::default().serialize_request(key).unwrap();
    json!({"metadata": {"name": name}, "spec": {
        "signerName": "a.b/c", "stubPKCS10Request": STANDARD.encode(stub.der()),
        "podName": name, "podUID": pod["metadata"]["uid"], "nodeName": "n1", "nodeUID": uid("/api/v1/nodes/n1").await,
        "serviceAccountName": "s", "serviceAccountUID": uid("/api/v1/namespaces/default/serviceaccounts/s").await,
    }})
}

/// A status with a certificate whose validity started `age_s` ago.
fn issued(key: &KeyPair, age_s: i64) -> Value {
    let start_s = jiff::Timestamp::now().as_second() - age_s;
    let at = |offset_s: i64| format_rfc3339(jiff::Timestamp::from_second(start_s + offset_s).unwrap());
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(start_s.unsigned_abs());
    params.not_after = params.not_before + Duration::from_secs(3600);
    json!({"status": {
        "conditions": [{"type": "Issued", "status": "True", "reason": "Issued", "lastTransitionTime": at(0)}],
        "certificateChain": params.self_signed(key).unwrap().pem(),
        "notBefore": at(0), "beginRefreshAt": at(1800), "notAfter": at(3600),
    }})
}

#[tokio::test]
async fn node_requests_for_its_pods_and_only_the_signer_issues() {
    let (store, files, key) = (
        Store::start().await,
        Files::new(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    let server = Secured::start(&store, &files, FLAGS).await;
    server
        .create("/api/v1/nodes", json!({"metadata": {"name": "n1"}}))
        .await;
    server
        .create(
            "/api/v1/namespaces/default/serviceaccounts",
            json!({"metadata": {"name": "s"}}),
        )
        .await;
    let foreign = request_for_new_pod(&server, "foreign", "n2", &key).await;
    assert_refused(
        &server.post("node", REQUESTS, foreign).await,
        403,
        "is not running on node",
    );
    let own = request_for_new_pod(&server, "own", "n1", &key).await;
    let changed = async |field: &str, value: &str| {
        let mut request = own.clone();
        request["spec"][field] = value.into();
        server
            .post("node", &format!("{REQUESTS}?dryRun=All"), request)
            .await
    };
    assert_refused(&changed("nodeName", "n2").await, 403, "not the requesting node");
    assert_refused(
        &changed("serviceAccountName", "other").await,
        403,
        "differs from running pod",
    );
    assert_refused(&changed("signerName", "a.b/d").await, 403, "does not mount");
    for field in ["nodeUID", "podName", "podUID", "serviceAccountUID"] {
        assert_refused(&changed(field, "other").await, 409, "other");
    }
    let rule =
        json!({"apiGroups": [GROUP], "resources": ["a.b:d"], "verbs": ["request-podcertificate-signer"]});
    server.grant("system:node:n1", json!([rule])).await;
    assert_eq!(changed("signerName", "a.b/d").await.code, 201);
    assert_eq!(server.post("node", REQUESTS, own.clone()).await.code, 201);
    assert_eq!(server.get("node", REQUESTS).await.code, 403);
    let listed = server
        .get("node", &format!("{REQUESTS}?fieldSelector=spec.nodeName%3Dn1"))
        .await;
    assert_eq!(listed.json["items"][0]["metadata"]["name"], "own");
    for (signer, count) in [("a.b/c", 1), ("a.b/d", 0)] {
        let path = format!("{REQUESTS}?fieldSelector=spec.nodeName%3Dn1,spec.signerName%3D{signer}");
        assert_eq!(
            server.get("node", &path).await.json["items"]
                .as_array()
                .unwrap()
                .len(),
            count
        );
    }

    for (user, signer) in [("ann", "a.b/*"), ("ben", "a.b/d")] {
        let rules = json!([
            {"apiGroups": [GROUP], "resources": ["podcertificaterequests/status"], "verbs": ["patch"]},
            {"apiGroups": [GROUP], "resources": ["signers"], "resourceNames": [signer], "verbs": ["sign"]},
        ]);
        server.grant(user, rules).await;
    }
    let status = format!("{REQUESTS}/own/status");
    let issue = async |user: &str, age_s| {
        server
            .send(user, Method::PATCH, &status, &[], &issued(&key, age_s))
            .await
    };
    assert_eq!(issue("node", 0).await.code, 403);
    assert_refused(&issue("ben", 0).await, 422, "is not permitted to");
    assert_refused(&issue("ann", 400).await, 422, "within 5 minutes");
    assert_eq!(issue("ann", 0).await.code, 200);
    let stored = server.get("node", &format!("{REQUESTS}/own")).await;
    assert_eq!(stored.json["status"]["conditions"][0]["type"], "Issued");
}

#[tokio::test]
async fn bundle_of_a_signer_needs_attest() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, FLAGS).await;
    for (user, signer) in [("ann", "a.b/c"), ("ben", "a.b/d")] {
        let rules = json!([
            {"apiGroups": [GROUP], "resources": ["clustertrustbundles"], "verbs": ["create", "patch"]},
            {"apiGroups": [GROUP], "resources": ["signers"], "resourceNames": [signer], "verbs": ["attest"]},
        ]);
        server.grant(user, rules).await;
    }
    let mut bundle = sample(keelson_kinds::find(GROUP, "clustertrustbundles").unwrap());
    bundle["metadata"] = json!({"name": "a.b:c:x"});
    bundle["spec"]["signerName"] = "a.b/c".into();
    assert_refused(
        &server.post("ben", BUNDLES, bundle.clone()).await,
        403,
        "not permitted to attest",
    );
    assert_eq!(server.post("ann", BUNDLES, bundle).await.code, 201);
    let path = format!("{BUNDLES}/a.b:c:x");
    for (metadata, code) in [
        (json!({"labels": {"a": "b"}}), 403),
        (json!({"finalizers": ["a.b/c"]}), 200),
    ] {
        let reply = server
            .send("ben", Method::PATCH, &path, &[], &json!({"metadata": metadata}))
            .await;
        assert_eq!(reply.code, code, "{}", reply.text);
    }
    let listed = server
        .get(
            "node",
            &format!("{BUNDLES}?fieldSelector=spec.signerName%3Da.b/c"),
        )
        .await;
    assert_eq!(listed.json["items"][0]["metadata"]["name"], "a.b:c:x");
}
