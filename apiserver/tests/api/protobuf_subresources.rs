//! Subresources and reviews in protobuf: what the scheduler, the kubelet and the controllers of upstream send.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as URL_SAFE_NO_PAD;
use http::StatusCode;
use serde_json::{Value, json};

use crate::cluster::{Server, Store, TOKEN_ISSUER};
use crate::protobuf_client::Typed;
use crate::samples::REQUEST;

const PODS: &str = "/api/v1/namespaces/default/pods";

fn pod(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"a": "b"}},
        "spec": {"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "100m"}}}]}})
}

async fn created(client: &Typed, path: &str, object: &Value) -> Value {
    let (code, made) = client.create(path, object).await;
    assert_eq!(code, StatusCode::CREATED, "{path}: {made}");
    made
}

async fn updated(client: &Typed, path: &str, object: &Value) -> Value {
    let (code, answer) = client.update(path, object).await;
    assert_eq!(code, StatusCode::OK, "{path}: {answer}");
    answer
}

/// A pod is bound, started, resized, looked into, evicted.
#[tokio::test(flavor = "multi_thread")]
async fn a_pods_life_by_its_subresources() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = Typed(server.client().await);
    created(&client, PODS, &pod("p")).await;
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p", "namespace": "default"},
        "target": {"kind": "Node", "name": "n1"}});
    let bound = created(&client, &format!("{PODS}/p/binding"), &binding).await;
    assert_eq!(
        (&bound["kind"], &bound["status"]),
        (&json!("Status"), &json!("Success")),
        "{bound}"
    );
    let (code, again) = client.create(&format!("{PODS}/p/binding"), &binding).await;
    assert_eq!(code, StatusCode::CONFLICT, "{again}");

    // The kubelet patches the status and takes the answer in protobuf.
    let ready = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}],
        "containerStatuses": [{"name": "c", "ready": true, "image": "i", "imageID": "x", "restartCount": 0,
            "resources": {"requests": {"cpu": "100m"}},
            "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}}]}});
    let form = "application/strategic-merge-patch+json";
    let (code, running) = client.patch(&format!("{PODS}/p/status"), form, &ready).await;
    assert_eq!(
        (code, &running["status"]["phase"]),
        (StatusCode::OK, &json!("Running")),
        "{running}"
    );
    assert_eq!(running["spec"]["nodeName"], "n1");
    let types = running["status"]["conditions"].as_array().unwrap().iter();
    let types: Vec<&str> = types.map(|one| one["type"].as_str().unwrap()).collect();
    assert_eq!(types, ["Ready", "PodScheduled"], "merged by type: {running}");

    let mut looked_into = running.clone();
    looked_into["spec"]["ephemeralContainers"] = json!([{"name": "debug", "image": "d",
        "terminationMessagePolicy": "File", "imagePullPolicy": "Always"}]);
    let path = format!("{PODS}/p/ephemeralcontainers");
    let looked_into = updated(&client, &path, &looked_into).await;
    assert_eq!(looked_into["spec"]["ephemeralContainers"][0]["name"], "debug");
    // Admission checks a resize against the node.
    let node = json!({"metadata": {"name": "n1"}, "status": {"allocatable": {"cpu": "4", "memory": "8Gi"}}});
    assert_eq!(client.0.post("/api/v1/nodes", &node).await.0, StatusCode::CREATED);
    let mut resized = looked_into.clone();
    resized["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "200m".into();
    let resized = updated(&client, &format!("{PODS}/p/resize"), &resized).await;
    assert_eq!(
        resized["spec"]["containers"][0]["resources"]["requests"]["cpu"],
        "200m"
    );

    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction",
        "metadata": {"name": "p", "namespace": "default"},
        "deleteOptions": {"gracePeriodSeconds": 0}});
    let evicted = created(&client, &format!("{PODS}/p/eviction"), &eviction).await;
    assert_eq!(
        (&evicted["kind"], &evicted["status"]),
        (&json!("Status"), &json!("Success")),
        "{evicted}"
    );
    assert_eq!(client.get(&format!("{PODS}/p")).await.0, StatusCode::NOT_FOUND);
    server.stop().await;
}

/// A budget that allows nothing refuses the eviction, and says for how long.
#[tokio::test(flavor = "multi_thread")]
async fn a_budget_refuses_an_eviction() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = Typed(server.client().await);
    created(&client, PODS, &pod("p")).await;
    let running =
        json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    let form = "application/strategic-merge-patch+json";
    client.patch(&format!("{PODS}/p/status"), form, &running).await;
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "b"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"a": "b"}}}});
    let mut budget = created(&client, budgets, &budget).await;
    budget["status"] = json!({"observedGeneration": 1, "disruptionsAllowed": 0, "currentHealthy": 1,
        "desiredHealthy": 1, "expectedPods": 1});
    updated(&client, &format!("{budgets}/b/status"), &budget).await;
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction",
        "metadata": {"name": "p", "namespace": "default"}});
    let (code, refused) = client.create(&format!("{PODS}/p/eviction"), &eviction).await;
    assert_eq!(code, StatusCode::TOO_MANY_REQUESTS, "{refused}");
    assert_eq!(
        (&refused["reason"], &refused["message"]),
        (
            &json!("TooManyRequests"),
            &json!("Cannot evict pod as it would violate the pod's disruption budget.")
        )
    );
    assert_eq!(
        refused["details"]["causes"][0]["reason"], "DisruptionBudget",
        "{refused}"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_is_scaled() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = Typed(server.client().await);
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": {
        "selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}},
            "spec": {"containers": [{"name": "c", "image": "i"}]}}}});
    created(&client, deployments, &deployment).await;
    let path = format!("{deployments}/d/scale");
    let (_, mut scale) = client.get(&path).await;
    assert_eq!(
        (&scale["apiVersion"], &scale["kind"]),
        (&json!("autoscaling/v1"), &json!("Scale")),
        "{scale}"
    );
    assert_eq!(scale["status"]["selector"], "a=b");
    scale["spec"]["replicas"] = 3.into();
    assert_eq!(updated(&client, &path, &scale).await["spec"]["replicas"], 3);
    let (code, refused) = client.update(&path, &scale).await;
    assert_eq!(
        (code, &refused["reason"]),
        (StatusCode::CONFLICT, &json!("Conflict")),
        "{refused}"
    );
    let patch = json!({"spec": {"replicas": 4}});
    let (code, patched) = client.patch(&path, "application/merge-patch+json", &patch).await;
    assert_eq!(
        (code, &patched["spec"]["replicas"]),
        (StatusCode::OK, &json!(4)),
        "{patched}"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_request_is_approved() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = Typed(server.client().await);
    let requests = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let request = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"name": "r"}, "spec": {"signerName": "example.com/signer", "usages": ["client auth"],
        "request": REQUEST}});
    let mut request = created(&client, requests, &request).await;
    assert_eq!(
        request["spec"]["username"], "system:anonymous",
        "whatever the client claims"
    );
    request["status"]["conditions"] =
        json!([{"type": "Approved", "status": "True", "reason": "Test", "message": ""}]);
    let approved = updated(&client, &format!("{requests}/r/approval"), &request).await;
    assert_eq!(
        approved["status"]["conditions"][0]["type"], "Approved",
        "{approved}"
    );
    assert!(
        approved["status"]["conditions"][0]["lastUpdateTime"].is_string(),
        "{approved}"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reviews_are_answered() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = Typed(server.client().await);
    let attributes = json!({"verb": "get", "resource": "pods"});
    for (group, kind, spec) in [
        (
            "authorization.k8s.io",
            "SubjectAccessReview",
            json!({"user": "u", "resourceAttributes": attributes}),
        ),
        (
            "authorization.k8s.io",
            "SelfSubjectAccessReview",
            json!({"resourceAttributes": attributes}),
        ),
        (
            "authorization.k8s.io",
            "SelfSubjectRulesReview",
            json!({"namespace": "default"}),
        ),
        (
            "authentication.k8s.io",
            "TokenReview",
            json!({"token": "unknown"}),
        ),
        ("authentication.k8s.io", "SelfSubjectReview", Value::Null),
    ] {
        let mut review = json!({"apiVersion": format!("{group}/v1"), "kind": kind, "metadata": {}});
        if !spec.is_null() {
            review["spec"] = spec;
        }
        let answer = created(
            &client,
            &format!("/apis/{group}/v1/{}s", kind.to_lowercase()),
            &review,
        )
        .await;
        assert_eq!(answer["kind"], kind, "{answer}");
        assert!(answer["status"].is_object(), "{answer}");
    }
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "LocalSubjectAccessReview",
        "metadata": {"namespace": "default"},
        "spec": {"user": "u", "resourceAttributes": {"namespace": "default", "verb": "get", "resource": "pods"}}});
    let path = "/apis/authorization.k8s.io/v1/namespaces/default/localsubjectaccessreviews";
    let answer = created(&client, path, &review).await;
    assert_eq!(
        answer["status"]["allowed"], true,
        "nobody is refused here: {answer}"
    );
    let mut elsewhere = review;
    elsewhere["spec"]["resourceAttributes"]["namespace"] = "other".into();
    let (code, refused) = client.create(path, &elsewhere).await;
    assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY, "{refused}");
    assert_eq!(
        refused["details"]["causes"][0]["field"], "spec.resourceAttributes.namespace",
        "{refused}"
    );
    server.stop().await;
}

/// A kubelet asks for a pod's token, a controller reviews it, and whoever checks it finds the keys.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_given_reviewed_and_its_keys_are_told() {
    let store = Store::start().await;
    let server = Server::start_issuing(&store).await;
    let client = Typed(server.client().await);
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "a"}});
    let account = created(&client, accounts, &account).await;
    let mut bound = pod("p");
    bound["spec"]["serviceAccountName"] = "a".into();
    let bound = created(&client, PODS, &bound).await;
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "metadata": {}, "spec": {
        "audiences": [], "expirationSeconds": 3_600, "boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "p",
            "uid": bound["metadata"]["uid"]}}});
    let given = created(&client, &format!("{accounts}/a/token"), &request).await;
    assert_eq!(given["kind"], "TokenRequest", "{given}");
    assert!(given["status"]["expirationTimestamp"].is_string(), "{given}");
    let token = given["status"]["token"].as_str().unwrap();

    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "metadata": {},
        "spec": {"token": token}});
    let path = "/apis/authentication.k8s.io/v1/tokenreviews";
    let known = created(&client, path, &review).await;
    assert_eq!(known["status"]["authenticated"], true, "{known}");
    let user = &known["status"]["user"];
    assert_eq!(
        (&user["username"], &user["uid"]),
        (
            &json!("system:serviceaccount:default:a"),
            &account["metadata"]["uid"]
        )
    );
    assert_eq!(
        user["extra"]["authentication.kubernetes.io/pod-name"],
        json!(["p"]),
        "{user}"
    );

    // OpenID discovery is JSON whatever the client prefers.
    let (code, document) = client.0.get("/.well-known/openid-configuration").await;
    assert_eq!(
        (code, &document["issuer"]),
        (StatusCode::OK, &json!(TOKEN_ISSUER)),
        "{document}"
    );
    let algorithms = &document["id_token_signing_alg_values_supported"];
    assert_eq!(algorithms, &json!(["ES256"]), "{document}");
    let (code, keys) = client.0.get("/openid/v1/jwks").await;
    assert_eq!(code, StatusCode::OK, "{keys}");
    let head = token.split('.').next().unwrap();
    let head: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(head).unwrap()).unwrap();
    let kids: Vec<&Value> = keys["keys"]
        .as_array()
        .unwrap()
        .iter()
        .map(|key| &key["kid"])
        .collect();
    assert_eq!(kids, [&head["kid"]], "{keys}");
    server.stop().await;
}
