//! Objects at the store's size limit, and in forms that older servers wrote.

use http::Method;
use serde_json::{Map, Value, json};

use super::{DEFINITIONS, THINGS, World, thing, version};
use crate::security::server::{CONFIG_MAPS, eventually};

#[tokio::test]
async fn stores_config_maps_whose_json_exceeds_the_stores_limit() {
    let world = World::start().await;
    let many_keys: Map<_, _> = (0..10_000)
        .map(|number| (format!("{number:080}"), "x".into()))
        .collect();
    for (name, data) in [
        ("html", json!({"a": "<td>1</td>".repeat(90_000)})),
        ("csv", json!({"a": "\"\",".repeat(340_000)})),
        ("keys", many_keys.into()),
    ] {
        let path = format!("{CONFIG_MAPS}/{name}");
        let created = world
            .server
            .create(CONFIG_MAPS, json!({"metadata": {"name": name}, "data": data}))
            .await;
        assert_eq!(created["metadata"]["managedFields"].is_null(), name == "keys");
        assert!(world.get(&path).await == created, "{name}");
        assert!(world.patch(&path, json!({})).await == created, "{name}");
        assert!(
            world
                .patch(&path, json!({"metadata": {"labels": {"a": "b"}}}))
                .await["data"]
                == data,
            "{name}"
        );
    }
}

#[tokio::test]
async fn apply_that_is_too_large_keeps_its_owners_and_fails() {
    let world = World::start().await;
    let data: Map<_, _> = (0..10_000)
        .map(|number| (format!("{number:080}"), "x".into()))
        .collect();
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": data});
    let reply = world.apply(&format!("{CONFIG_MAPS}/m"), "m", &map).await;
    assert!(reply.text.contains("too large"), "{}", reply.code);
}

/// Writes an object into the store, as an older server did.
async fn plant(world: &World, prefix: &str, mut object: Value) {
    (object["metadata"]["namespace"], object["metadata"]["uid"]) = ("default".into(), "u".into());
    let key = format!(
        "/registry/{prefix}/default/{}",
        object["metadata"]["name"].as_str().unwrap()
    );
    world.store.put(&key, format!("{object}\n").into()).await.unwrap();
}

#[tokio::test]
async fn completes_claims_and_services_of_older_servers() {
    let world = World::start().await;
    let source = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
        "dataSource": source});
    let claim =
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "c"}, "spec": spec});
    plant(&world, "persistentvolumeclaims", claim).await;
    let label = || json!({"metadata": {"labels": {"a": "b"}}});
    let claim = world
        .patch("/api/v1/namespaces/default/persistentvolumeclaims/c", label())
        .await;
    assert_eq!(claim["spec"]["dataSourceRef"], source);
    for (name, address) in [("plain", "10.0.0.77"), ("headless", "None")] {
        let spec = json!({"clusterIP": address, "ports": [{"port": 80}], "selector": {"a": "b"}});
        plant(
            &world,
            "services/specs",
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}),
        )
        .await;
        let path = format!("/api/v1/namespaces/default/services/{name}");
        assert_eq!(world.get(&path).await["spec"]["clusterIPs"], json!([address]));
        let spec = world.patch(&path, label()).await["spec"].take();
        assert_eq!(
            (&spec["ipFamilies"], &spec["ipFamilyPolicy"]),
            (&json!(["IPv4"]), &json!("SingleStack"))
        );
    }
}

#[tokio::test]
async fn checks_the_structure_of_each_stored_definition_without_a_uid() {
    let world = World::start().await;
    for (group, root, condition) in [
        ("a.example.com", "object", "Established"),
        ("b.example.com", "integer", "NonStructuralSchema"),
    ] {
        let name = format!("things.{group}");
        let version = json!({"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": root}}});
        let names =
            json!({"plural": "things", "singular": "thing", "kind": "Thing", "listKind": "ThingList"});
        let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": name},
            "spec": {"group": group, "scope": "Namespaced", "names": names, "versions": [version]}});
        let key = format!("/registry/apiextensions.k8s.io/customresourcedefinitions/{name}");
        world
            .store
            .put(&key, definition.to_string().into())
            .await
            .unwrap();
        eventually(condition, async || {
            let reply = world.server.get("root", &format!("{DEFINITIONS}/{name}")).await;
            reply.text.contains(condition)
        })
        .await;
    }
}

#[tokio::test]
async fn drops_fields_that_older_servers_added() {
    let world = World::start().await;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s", "selfLink": "/s"},
        "spec": {"type": "ExternalName", "externalName": "a.example.com", "internalTrafficPolicy": "Cluster"}});
    plant(&world, "services/specs", service).await;
    let path = "/api/v1/namespaces/default/services/s";
    assert!(world.get(path).await["spec"]["internalTrafficPolicy"].is_null());
    let patched = world
        .patch(path, json!({"metadata": {"labels": {"a": "b"}}}))
        .await;
    assert!(patched["metadata"]["selfLink"].is_null());
}

#[tokio::test]
async fn forgets_an_owner_that_wrote_in_a_retired_version() {
    let world = World::start().await;
    let budget = |minimum: u8| {
        json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "b"},
            "spec": {"minAvailable": minimum}})
    };
    let mut old = budget(1);
    old["metadata"]["managedFields"] = json!([{"manager": "old", "operation": "Apply", "apiVersion": "policy/v1beta1",
        "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {"f:minAvailable": {}}}}]);
    plant(&world, "poddisruptionbudgets", old).await;
    let path = "/apis/policy/v1/namespaces/default/poddisruptionbudgets/b";
    let reply = world.apply(path, "new", &budget(2)).await;
    assert_eq!(reply.json["spec"]["minAvailable"], 2, "{}", reply.text);
    assert_eq!(
        reply.json["metadata"]["managedFields"].as_array().unwrap().len(),
        1
    );
}

#[tokio::test]
async fn last_page_of_custom_resources_has_an_empty_token() {
    let world = World::start().await;
    world.define_spec(json!({"size": {"type": "integer"}})).await;
    assert_eq!(world.get(THINGS).await["metadata"]["continue"], "");
}

#[tokio::test]
async fn drops_malformed_metadata_of_a_stored_custom_resource() {
    let world = World::start().await;
    world.define_spec(json!({})).await;
    let mut stored = thing("t", json!({}));
    (stored["metadata"]["annotations"], stored["metadata"]["labels"]) = (json!({"a": 1}), json!({"b": "c"}));
    plant(&world, "example.com/things", stored).await;
    let metadata = world.get(THINGS).await["items"][0]["metadata"].take();
    assert_eq!(
        (&metadata["annotations"], &metadata["labels"]),
        (&Value::Null, &json!({"b": "c"}))
    );
    let deleted = world
        .server
        .send("root", Method::DELETE, &format!("{THINGS}/t"), &[], &Value::Null)
        .await;
    assert_eq!(deleted.code, 200);
}

/// Upstream never stores such a field, but releases up to 0.4.0 did.
#[tokio::test]
async fn reads_a_stored_field_that_only_another_version_declares() {
    let world = World::start().await;
    let second = version("v2", json!({"new": {"type": "string"}}));
    world
        .define(vec![version("v1", json!({})), second], json!({}))
        .await;
    plant(&world, "example.com/things", thing("t", json!({"new": "x"}))).await;
    let list = world.get(&THINGS.replace("/v1/", "/v2/")).await;
    assert_eq!(list["items"][0]["spec"], json!({"new": "x"}));
}
