//! Deeply nested objects, which upstream takes up to 10,000 levels.

use http::Method;
use keelson_schema::protobuf;
use serde_json::{Value, json};

use super::server::{Files, Secured, eventually};
use crate::cluster::{Server, Store};
use crate::odd_values::{PROTOBUF, send, within};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const THINGS: &str = "/apis/example.com/v1/namespaces/default/things";

fn nested(depth: usize, leaf: Value, wrap: fn(Value) -> Value) -> Value {
    (0..depth).fold(leaf, |inner, _| wrap(inner))
}

fn thing(name: &str, depth: usize) -> Value {
    let spec = nested(depth, json!(1), |inner| json!({"a": inner}));
    json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": name}, "spec": spec})
}

async fn define(server: &Secured, schema: Value) {
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"},
        "versions": [version]});
    server
        .create(
            DEFINITIONS,
            json!({"metadata": {"name": "things.example.com"}, "spec": spec}),
        )
        .await;
    eventually("things are served", async || {
        server.get("root", THINGS).await.code == 200
    })
    .await;
}

fn free_form() -> Value {
    json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

#[tokio::test]
async fn stores_only_objects_that_can_be_listed() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    define(&server, free_form()).await;
    for depth in 112..130 {
        let reply = server
            .post("root", THINGS, thing(&format!("d{depth}"), depth))
            .await;
        assert_eq!(
            reply.code,
            if depth <= 114 { 201 } else { 400 },
            "{depth}: {}",
            reply.text
        );
    }
    let list = server.get("root", THINGS).await;
    assert_eq!(
        list.json["items"].as_array().map(Vec::len),
        Some(3),
        "{}",
        list.text
    );
}

#[tokio::test]
async fn dry_run_refuses_the_same_depth_as_a_write() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    define(&server, free_form()).await;
    server.create(THINGS, thing("old", 1)).await;
    let (all, one) = (format!("{THINGS}?dryRun=All"), format!("{THINGS}/old?dryRun=All"));
    for (depth, codes) in [(114, [201, 200]), (122, [400, 400])] {
        let created = server.post("root", &all, thing("new", depth)).await;
        let patched = server
            .send("root", Method::PATCH, &one, &[], &thing("old", depth))
            .await;
        assert_eq!([created.code, patched.code], codes, "{depth}");
    }
}

#[tokio::test]
async fn reads_and_deletes_an_object_with_owners_too_deep_to_parse() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    define(&server, free_form()).await;
    let mut stored = thing("old", 124);
    let fields = nested(125, json!({}), |inner| json!({"f:a": inner}));
    stored["metadata"] = json!({"name": "old", "namespace": "default", "uid": "u", "finalizers": ["example.com/f"],
        "managedFields": [{"manager": "m", "operation": "Update", "fieldsType": "FieldsV1", "fieldsV1": fields}]});
    let key = "/registry/example.com/things/default/old";
    store.put(key, stored.to_string().into()).await.unwrap();
    let path = format!("{THINGS}/old");
    assert_eq!(server.get("root", &path).await.json["spec"], stored["spec"]);
    server.delete(&path).await;
    let release = json!({"metadata": {"finalizers": null}});
    assert_eq!(
        server
            .send("root", Method::PATCH, &path, &[], &release)
            .await
            .code,
        200
    );
    assert_eq!(store.get(key).await, None);
}

#[tokio::test]
async fn serves_the_deepest_schema_in_every_form() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    let rule = format!("{} > 0", ["self"; 240].join(" + "));
    let leaf = json!({"type": "integer", "default": 1, "x-kubernetes-validations": [{"rule": rule}]});
    let objects = nested(
        54,
        leaf,
        |inner| json!({"type": "object", "default": {}, "properties": {"a": inner}}),
    );
    let lists = nested(
        63,
        json!({"type": "integer"}),
        |inner| json!({"type": "array", "items": inner}),
    );
    define(
        &server,
        json!({"type": "object", "properties": {"spec": objects, "lists": lists}}),
    )
    .await;
    let empty = json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": "t"}});
    assert_eq!(server.create(THINGS, empty).await["spec"], thing("t", 54)["spec"]);
    for (path, accept) in [
        (DEFINITIONS, "application/vnd.kubernetes.protobuf"),
        (DEFINITIONS, "application/yaml"),
        (
            "/openapi/v2",
            "application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
        ),
        ("/openapi/v3/apis/example.com/v1", "application/json"),
    ] {
        let reply = server
            .send("root", Method::GET, path, &[("accept", accept)], &Value::Null)
            .await;
        assert_eq!(reply.code, 200, "{path} as {accept}: {}", reply.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn survives_frames_nested_in_frames() {
    let (store, files) = (Store::start().await, tempfile::tempdir().unwrap());
    let (policy, log) = (files.path().join("policy"), files.path().join("log"));
    let rules = "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\n\
        rules: [{level: Request, verbs: [create]}]";
    std::fs::write(&policy, rules).unwrap();
    let flags = [
        format!("--audit-policy-file={}", policy.display()),
        format!("--audit-log-path={}", log.display()),
    ];
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    let nest = |api_version, kind, path: &[u64]| {
        (0..2_000).fold(b"{}".to_vec(), |inner, _| {
            protobuf::frame(api_version, kind, &within(path, &inner))
        })
    };
    let review = nest("authentication.k8s.io/v1", "SelfSubjectReview", &[1, 17, 7, 1]);
    let revision = nest("apps/v1", "ControllerRevision", &[2, 1]);
    let reviews = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    for (path, encoding, body, code) in [
        (reviews, PROTOBUF, review.clone(), 201),
        (reviews, "application/json", review, 400),
        (
            "/apis/apps/v1/namespaces/default/controllerrevisions",
            PROTOBUF,
            revision,
            400,
        ),
    ] {
        let answer = send(&client, Method::POST, path, [encoding, "application/json"], body).await;
        assert_eq!(answer.0, code, "{path} in {encoding}");
    }
    server.stop().await;
    let log = std::fs::read_to_string(log).unwrap();
    let has_body: Vec<bool> = log.lines().map(|line| line.contains("requestObject")).collect();
    assert_eq!(has_body, [true, false, false]);
}

#[tokio::test]
async fn json_in_an_annotation_adds_no_depth() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    let path = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
    for depth in [125, 20_000] {
        let text = format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
        let annotations = json!({"autoscaling.alpha.kubernetes.io/behavior": text,
            "kubectl.kubernetes.io/last-applied-configuration": text});
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
        let autoscaler = json!({"metadata": {"name": format!("d{depth}"), "annotations": annotations},
            "spec": {"maxReplicas": 2, "scaleTargetRef": target}});
        server.create(path, autoscaler).await;
    }
    let list = server.get("root", &path.replace("/v1/", "/v2/")).await;
    assert_eq!(
        list.json["items"].as_array().map(Vec::len),
        Some(2),
        "{}",
        list.text
    );
}
