//! Custom resources whose versions differ, or whose schema has changed.

use http::Method;
use serde_json::{Value, json};

use super::{DEFINITIONS, THINGS, World, thing, version};
use crate::security::server::eventually;

#[tokio::test]
async fn stored_version_decides_the_defaults_and_fields_that_are_read() {
    let world = World::start().await;
    let (plain, default) = (
        json!({"type": "string"}),
        json!({"type": "string", "default": "d"}),
    );
    let versions = vec![
        version("v1", json!({"a": default, "b": plain})),
        version("v2", json!({"a": plain, "b": default, "new": plain})),
    ];
    world.define(versions, json!({})).await;
    let second = THINGS.replace("/v1/", "/v2/");
    world.server.create(THINGS, thing("first", json!({}))).await;
    assert_eq!(
        world.get(&format!("{second}/first")).await["spec"],
        json!({"a": "d"})
    );
    let mut object = thing("second", json!({"new": "x"}));
    object["apiVersion"] = "example.com/v2".into();
    assert_eq!(
        world.server.create(&second, object).await["spec"],
        json!({"a": "d", "b": "d"})
    );
}

#[tokio::test]
async fn unchanged_write_stores_the_pruned_and_defaulted_object() {
    let world = World::start().await;
    let (path, text) = (format!("{THINGS}/t"), json!({"type": "string"}));
    world.define_spec(json!({"old": text})).await;
    world.server.create(THINGS, thing("t", json!({"old": "x"}))).await;
    world
        .define_spec(json!({"new": {"type": "string", "default": "first"}}))
        .await;
    let put = async || {
        world
            .server
            .send("root", Method::PUT, &path, &[], &world.get(&path).await)
            .await
            .json
    };
    assert_eq!(put().await, put().await);
    world
        .define_spec(json!({"old": text, "new": {"type": "string", "default": "second"}}))
        .await;
    assert_eq!(world.get(&path).await["spec"], json!({"new": "first"}));
}

#[tokio::test]
async fn stricter_lists_accept_what_was_already_wrong() {
    let world = World::start().await;
    let properties = |set_type: &str, items_max: u8| {
        let item = json!({"type": "object", "required": ["k"], "properties": {"k": {"type": "string"}}});
        json!({"set": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": set_type},
            "keyed": {"type": "array", "items": item, "maxItems": items_max,
                "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]}})
    };
    world.define_spec(properties("atomic", 9)).await;
    world
        .server
        .create(
            THINGS,
            thing("t", json!({"set": ["a", "a"], "keyed": [{"k": "a"}, {"k": "b"}]})),
        )
        .await;
    world.define_spec(properties("set", 1)).await;
    for (spec, code) in [
        (json!({"set": ["a", "a", "b"]}), 200),
        (json!({"keyed": [{"k": "b"}, {"k": "a"}]}), 200),
        (json!({"keyed": [{"k": "b"}, {"k": "c"}]}), 422),
        (json!({"set": ["a"]}), 200),
        (json!({"set": ["a", "a"]}), 422),
    ] {
        let reply = world
            .server
            .send(
                "root",
                Method::PATCH,
                &format!("{THINGS}/t"),
                &[],
                &json!({"spec": spec}),
            )
            .await;
        assert_eq!(reply.code, code, "{spec}: {}", reply.text);
    }
}

#[tokio::test]
async fn definition_in_a_built_in_version_is_not_served() {
    let world = World::start().await;
    let spec = json!({"group": "networking.k8s.io", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [version("v1", json!({})), version("v9", json!({}))]});
    let metadata = json!({"name": "things.networking.k8s.io",
        "annotations": {"api-approved.kubernetes.io": "unapproved"}});
    world
        .server
        .create(DEFINITIONS, json!({"metadata": metadata, "spec": spec}))
        .await;
    let code = async |version| {
        world
            .server
            .get("root", &format!("/apis/networking.k8s.io/{version}/things"))
            .await
            .code
    };
    // Upstream serves no version of a built-in group. Earlier releases did, and only the built-in versions conflict.
    eventually("the other version is served", async || code("v9").await == 200).await;
    assert_eq!(code("v1").await, 404);
    assert!(
        !world
            .get("/apis/networking.k8s.io/v1")
            .await
            .to_string()
            .contains("things")
    );
}

#[tokio::test]
async fn publishes_selectable_fields() {
    let world = World::start().await;
    let mut first = version("v1", json!({"color": {"type": "string"}}));
    first["selectableFields"] = json!([{"jsonPath": ".spec.color"}]);
    world.define(vec![first], json!({})).await;
    for (path, schemas) in [
        ("/openapi/v2", "/definitions"),
        ("/openapi/v3/apis/example.com/v1", "/components/schemas"),
    ] {
        let mut schema = Value::Null;
        eventually("the schema is published", async || {
            let document = world.server.get("root", path).await.json;
            schema = document
                .pointer(&format!("{schemas}/com.example.v1.Thing"))
                .cloned()
                .unwrap_or_default();
            !schema.is_null()
        })
        .await;
        assert_eq!(
            schema["x-kubernetes-selectable-fields"],
            json!([{"fieldPath": "spec.color"}]),
            "{path}"
        );
    }
}

#[tokio::test]
async fn conflicts_follow_the_list_type_of_the_owners_version() {
    let world = World::start().await;
    let with_list = |name: &str, list_type: &str| {
        let list = json!({"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": list_type});
        version(name, json!({"list": list}))
    };
    world
        .define(vec![with_list("v1", "atomic"), with_list("v2", "set")], json!({}))
        .await;
    for (name, first, second, code) in [("whole", "v1", "v2", 409), ("items", "v2", "v1", 200)] {
        let steps = [
            ("first", first, json!(["a"]), 201),
            ("second", second, json!(["a", "b"]), code),
        ];
        for (manager, version, list, code) in steps {
            let mut object = thing(name, json!({"list": list}));
            object["apiVersion"] = format!("example.com/{version}").into();
            let path = format!("/apis/example.com/{version}/namespaces/default/things/{name}");
            let reply = world.apply(&path, manager, &object).await;
            assert_eq!(reply.code, code, "{name}, {manager}: {}", reply.text);
        }
    }
}

#[tokio::test]
async fn apply_keeps_an_items_field_that_is_also_owned_in_another_version() {
    let world = World::start().await;
    let text = json!({"type": "string"});
    let spec = json!({"list": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
        "items": {"type": "object", "required": ["k"], "properties": {"k": text, "v": text}}}});
    world
        .define(vec![version("v1", spec.clone()), version("v2", spec)], json!({}))
        .await;
    let (bare, full) = (
        json!({"list": [{"k": "a"}]}),
        json!({"list": [{"k": "a", "v": "1"}]}),
    );
    let apply = async |spec: &Value| {
        let mut object = thing("t", spec.clone());
        object["apiVersion"] = "example.com/v2".into();
        world
            .apply("/apis/example.com/v2/namespaces/default/things/t", "m", &object)
            .await
            .json
    };
    apply(&bare).await;
    world
        .patch(&format!("{THINGS}/t?fieldManager=other"), json!({"spec": full}))
        .await;
    apply(&full).await;
    assert_eq!(apply(&bare).await["spec"], full);
}
