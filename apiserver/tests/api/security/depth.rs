//! Deeply nested objects, which upstream takes up to 10,000 levels.

use http::Method;
use serde_json::{Value, json};

use super::server::{Files, Secured, eventually};
use crate::cluster::Store;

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
