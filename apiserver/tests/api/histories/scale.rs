//! Ownership of the replica count after writes to the scale subresource.

use serde_json::{Value, json};

use super::{THINGS, World, thing, version};

const SCALE_IN_V2: &str = "/apis/example.com/v2/namespaces/default/things/t/scale";

/// The count is `a` in `v1` and `b` in `v2`. The manager `user` owns both fields in `v1`.
async fn world_with_two_paths() -> World {
    let world = World::start().await;
    let versions = [("v1", ".spec.a"), ("v2", ".spec.b")].map(|(name, path)| {
        let mut version = version(name, json!({"a": {"type": "integer"}, "b": {"type": "integer"}}));
        version["subresources"]["scale"] =
            json!({"specReplicasPath": path, "statusReplicasPath": ".status.n"});
        version
    });
    world.define(versions.to_vec(), json!({})).await;
    let object = thing("t", json!({"a": 1, "b": 1}));
    assert_eq!(
        world.apply(&format!("{THINGS}/t"), "user", &object).await.code,
        201
    );
    world
}

fn scale(replicas: i64) -> Value {
    json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "t"},
        "spec": {"replicas": replicas}})
}

#[tokio::test]
async fn scaling_takes_the_count_from_its_owner_in_another_version() {
    let world = world_with_two_paths().await;
    let refused = world.apply(SCALE_IN_V2, "scaler", &scale(5)).await;
    let expected = r#"Apply failed with 1 conflict: conflict with "user": .spec.replicas"#;
    assert_eq!(refused.json["message"], expected);
    world
        .patch(&format!("{SCALE_IN_V2}?fieldManager=scaler"), scale(5))
        .await;
    let owners = world.get(&format!("{THINGS}/t")).await["metadata"]["managedFields"].take();
    let only_b = json!({"f:spec": {"f:b": {}}});
    for (index, manager, version) in [(0, "user", "example.com/v1"), (1, "scaler", "example.com/v2")] {
        let found = ["manager", "apiVersion", "fieldsV1"].map(|key| owners[index][key].clone());
        assert_eq!(found, [json!(manager), json!(version), only_b.clone()]);
    }
}

#[tokio::test]
async fn applied_scale_must_be_a_scale_of_the_named_object() {
    let world = world_with_two_paths().await;
    for (key, value, code) in [
        ("kind", json!("Thing"), 400),
        ("metadata", json!({"name": "other"}), 400),
        ("unknown", json!(1), 500),
    ] {
        let mut sent = scale(1);
        sent[key] = value;
        assert_eq!(
            world.apply(SCALE_IN_V2, "scaler", &sent).await.code,
            code,
            "{key}"
        );
    }
}

#[tokio::test]
async fn count_of_a_wrong_type_is_the_patchs_fault() {
    let world = world_with_two_paths().await;
    let patch = json!({"spec": {"replicas": "many"}});
    let refused = world
        .server
        .send("root", http::Method::PATCH, SCALE_IN_V2, &[], &patch)
        .await;
    assert_eq!(refused.code, 422);
    assert_eq!(refused.json["details"]["causes"][0]["field"], "patch");
}
