//! Server-side apply after other writers and tools.

use serde_json::{Value, json};

use super::{THINGS, World, thing, version};
use crate::security::server::CONFIG_MAPS;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const MAP: &str = "/api/v1/namespaces/default/configmaps/m";

fn map(data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": data})
}

async fn apply_client_side(world: &World, mut object: Value) {
    object["metadata"]["annotations"] = json!({LAST_APPLIED: object.to_string()});
    world
        .server
        .create(
            &format!("{CONFIG_MAPS}?fieldManager=kubectl-client-side-apply"),
            object,
        )
        .await;
}

#[tokio::test]
async fn kubectl_takes_over_only_what_nobody_has_changed() {
    let world = World::start().await;
    apply_client_side(&world, map(json!({"kept": "1", "changed": "1"}))).await;
    world
        .patch(
            &format!("{MAP}?fieldManager=other"),
            json!({"data": {"changed": "2"}}),
        )
        .await;
    let refused = world
        .apply(MAP, "kubectl", &map(json!({"kept": "3", "changed": "1"})))
        .await;
    let expected = r#"Apply failed with 1 conflict: conflict with "other" using v1: .data.changed"#;
    assert_eq!(refused.json["message"], expected);
    assert_eq!(
        world.apply(MAP, "kubectl", &map(json!({"kept": "3"}))).await.code,
        200
    );
}

#[tokio::test]
async fn drops_the_last_applied_annotation_when_it_no_longer_fits() {
    let world = World::start().await;
    apply_client_side(&world, map(json!({"a": "1"}))).await;
    let reply = world
        .apply(MAP, "kubectl", &map(json!({"a": "x".repeat(300_000)})))
        .await;
    assert_eq!(
        (reply.code, &reply.json["metadata"]["annotations"]),
        (200, &Value::Null)
    );
}

#[tokio::test]
async fn keeps_an_owner_of_only_the_name() {
    let world = World::start().await;
    world.server.create(CONFIG_MAPS, map(json!({"a": "1"}))).await;
    let owner = json!({"manager": "m", "operation": "Apply", "apiVersion": "v1", "fieldsType": "FieldsV1",
        "fieldsV1": {"f:metadata": {"f:name": {}}}});
    let cleared = world
        .patch(MAP, json!({"metadata": {"managedFields": [owner]}}))
        .await;
    assert_eq!(cleared["metadata"]["managedFields"], json!([owner]));
    assert_eq!(world.apply(MAP, "m", &map(json!({"a": "2"}))).await.code, 200);
}

#[tokio::test]
async fn later_of_two_entries_with_one_name_counts() {
    let world = World::start().await;
    world.apply(MAP, "first", &map(json!({"a": "1"}))).await;
    let mut owners =
        world.apply(MAP, "second", &map(json!({"b": "1"}))).await.json["metadata"]["managedFields"].take();
    (owners[0]["manager"], owners[1]["manager"]) = ("one".into(), "one".into());
    let renamed = world
        .patch(MAP, json!({"metadata": {"managedFields": owners}}))
        .await;
    assert_eq!(renamed["metadata"]["managedFields"], json!([owners[1]]));
    assert_eq!(
        world.apply(MAP, "one", &map(json!({"b": "2"}))).await.json["data"],
        json!({"a": "1", "b": "2"})
    );
}

#[tokio::test]
async fn owner_of_an_item_owns_the_whole_once_it_is_atomic() {
    let world = World::start().await;
    let properties = |map_type, list_type, keys: Value| {
        let item = json!({"type": "object", "required": ["k"], "properties": {"k": {"type": "string"}}});
        json!({"map": {"type": "object", "additionalProperties": {"type": "string"}, "x-kubernetes-map-type": map_type},
            "list": {"type": "array", "items": item, "x-kubernetes-list-type": list_type,
                "x-kubernetes-list-map-keys": keys}})
    };
    let with = |key: &str| thing("t", json!({"map": {key: "1"}, "list": [{"k": key}]}));
    let path = format!("{THINGS}/t");
    world
        .define_spec(properties("granular", "map", json!(["k"])))
        .await;
    assert_eq!(world.apply(&path, "first", &with("a")).await.code, 201);
    world.define_spec(properties("atomic", "atomic", json!([]))).await;
    let expected = "Apply failed with 2 conflicts: conflicts with \"first\":\n- .spec.list\n- .spec.map";
    assert_eq!(
        world.apply(&path, "second", &with("b")).await.json["message"],
        expected
    );
}

/// Since 1.36.
#[tokio::test]
async fn apply_to_the_status_owns_no_label() {
    let world = World::start().await;
    world.define_spec(json!({})).await;
    world.server.create(THINGS, thing("t", json!({}))).await;
    let labelled = |value: &str| {
        json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": "t", "labels": {"a": value}},
            "status": {"ready": true}})
    };
    assert_eq!(
        world
            .apply(&format!("{THINGS}/t/status"), "operator", &labelled("1"))
            .await
            .code,
        200
    );
    assert_eq!(
        world
            .apply(&format!("{THINGS}/t"), "user", &labelled("2"))
            .await
            .code,
        200
    );
}

/// Since 1.36.
#[tokio::test]
async fn applied_empty_object_stays() {
    let world = World::start().await;
    world
        .define_spec(json!({"map": {"type": "object", "additionalProperties": {"type": "string"}}}))
        .await;
    let path = format!("{THINGS}/t");
    world
        .apply(&path, "m", &thing("t", json!({"map": {"a": "1"}})))
        .await;
    assert_eq!(
        world
            .apply(&path, "m", &thing("t", json!({"map": {}})))
            .await
            .json["spec"],
        json!({"map": {}})
    );
}

#[tokio::test]
async fn refuses_an_applied_null_unless_it_is_allowed_or_has_a_default() {
    let world = World::start().await;
    world
        .define_spec(
            json!({"plain": {"type": "string"}, "nullable": {"type": "string", "nullable": true},
        "defaulted": {"type": "string", "default": "d"}}),
        )
        .await;
    let path = format!("{THINGS}/t");
    let refused = world.apply(&path, "m", &thing("t", json!({"plain": null}))).await;
    let expected = r#"Thing.example.com "t" is invalid: spec.plain: Invalid value: "null": spec.plain in body must be of type string: "null""#;
    assert_eq!(refused.json["message"], expected);
    let mut accepted = thing("t", json!({"nullable": null, "defaulted": null}));
    (accepted["status"], accepted["metadata"]["creationTimestamp"]) = (Value::Null, Value::Null);
    assert_eq!(
        world.apply(&path, "m", &accepted).await.json["spec"],
        json!({"nullable": null, "defaulted": "d"})
    );
}

#[tokio::test]
async fn removes_a_finalizer_while_an_owners_version_cannot_be_converted() {
    let world = World::start().await;
    let mut versions = vec![version("v1", json!({})), version("v2", json!({}))];
    world.define(versions.clone(), json!({})).await;
    let mut held = thing("t", json!({}));
    held["metadata"]["finalizers"] = json!(["example.com/f"]);
    world.server.create(THINGS, held).await;
    (versions[0]["storage"], versions[1]["storage"]) = (false.into(), true.into());
    world.define(versions.clone(), json!({})).await;
    let path = "/apis/example.com/v2/namespaces/default/things/t";
    world
        .patch(path, json!({"metadata": {"labels": {"stored": "v2"}}}))
        .await;
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": {"url": "https://127.0.0.1:1"}});
    world
        .define(
            versions,
            json!({"conversion": {"strategy": "Webhook", "webhook": webhook}}),
        )
        .await;
    let released = world.patch(path, json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(released["metadata"]["finalizers"], Value::Null);
}

#[tokio::test]
async fn refuses_an_applied_set_of_objects() {
    let world = World::start().await;
    let item = json!({"type": "object", "x-kubernetes-map-type": "atomic",
        "properties": {"a": {"type": "integer"}}});
    world
        .define_spec(json!({"set": {"type": "array", "x-kubernetes-list-type": "set", "items": item}}))
        .await;
    let object = thing("t", json!({"set": [{"a": 1}, {"a": 2}]}));
    let refused = world.apply(&format!("{THINGS}/t"), "m", &object).await;
    let expected = "): .spec.set: element 0: associative list without keys has an element that's a map type";
    assert!(
        refused.json["message"].as_str().unwrap().ends_with(expected),
        "{}",
        refused.text
    );
    world.server.create(THINGS, object).await;
}
