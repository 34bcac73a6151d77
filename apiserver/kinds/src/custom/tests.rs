//! Tests of a custom resource's names, subresources and selectable fields.

use super::*;
use keelson_machinery::GroupKind;
use serde_json::json;

fn definition() -> Value {
    json!({"spec": {"group": "stable.example.com", "scope": "Namespaced", "names": {"plural": "crontabs"},
        "versions": [
            {"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object",
                "properties": {
                    "spec": {"type": "object", "properties": {"replicas": {"type": "integer", "minimum": 0},
                        "color": {"type": "string", "default": "blue"}}},
                    "status": {"type": "object", "properties": {"replicas": {"type": "integer"},
                        "selector": {"type": "string"}}}}}},
                "selectableFields": [{"jsonPath": ".spec.color"}],
                "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.replicas",
                    "statusReplicasPath": ".status.replicas", "labelSelectorPath": ".status.selector"}}},
            {"name": "v1beta1", "served": true, "storage": false, "deprecated": true,
                "schema": {"openAPIV3Schema": {"type": "object"}}},
            {"name": "v1alpha1", "served": false, "storage": false}]},
        "status": {"acceptedNames": {"plural": "crontabs", "singular": "crontab", "kind": "CronTab",
            "shortNames": ["ct"], "categories": ["all"]}}})
}

fn crontabs() -> CustomResource {
    CustomResource::all(&definition()).remove(0)
}

#[test]
fn a_definition_is_a_resource_in_each_served_version() {
    let all = CustomResource::all(&definition());
    let [v1, beta] = all.as_slice() else {
        panic!("{}", all.len())
    };
    let info = v1.info();
    assert_eq!(
        info.group_version_kind().group_kind(),
        GroupKind::new("stable.example.com", "CronTab")
    );
    assert_eq!(info.storage_prefix, "stable.example.com/crontabs");
    assert_eq!((&*info.short_names[0], info.subresources.len()), ("ct", 2));
    assert_eq!(beta.info().storage_version, "stable.example.com/v1");
    assert_eq!(
        beta.deprecation(),
        Some("stable.example.com/v1beta1 CronTab is deprecated; use stable.example.com/v1 CronTab")
    );
}

#[test]
fn status_and_spec_are_written_apart() {
    let kind = crontabs();
    let mut new = json!({"metadata": {"name": "a", "namespace": "d"}, "spec": {"replicas": 1},
        "status": {"replicas": 9}});
    kind.set_defaults(&mut new);
    kind.prepare_create(&mut new);
    assert_eq!(new["spec"], json!({"replicas": 1, "color": "blue"}));
    assert_eq!((new.get("status"), meta::generation(&new)), (None, 1));

    let mut old = new.clone();
    old["status"] = json!({"replicas": 1});
    let mut changed = old.clone();
    changed["status"] = json!({"replicas": 5});
    kind.prepare_update(&mut changed, &old);
    assert_eq!(changed, old, "a plain update does not reach the status");
    changed["spec"]["replicas"] = 2.into();
    kind.prepare_update(&mut changed, &old);
    assert_eq!(meta::generation(&changed), 2);

    let status = kind.status().unwrap();
    let mut written = changed.clone();
    written["status"] = json!({"replicas": "x"});
    status.prepare_update(&mut written, &old);
    assert_eq!((&written["spec"], meta::generation(&written)), (&old["spec"], 1));
    assert!(
        status
            .validate(&written, &old)
            .to_string()
            .contains(": replicas in body must be of type integer")
    );
}

#[test]
fn an_empty_value_makes_a_new_generation() {
    let old = json!({"metadata": {"generation": 1}, "spec": {}});
    for (spec, generation) in [(json!({}), 1), (json!({"selfSigned": {}}), 2)] {
        let mut new = json!({"metadata": {"generation": 1}, "spec": spec});
        crontabs().prepare_update(&mut new, &old);
        assert_eq!(meta::generation(&new), generation, "{new}");
    }
}

#[test]
fn it_is_scaled_where_the_definition_says() {
    let kind = crontabs();
    let object = json!({"metadata": {"name": "a", "resourceVersion": "7"}, "spec": {"replicas": 3},
        "status": {"replicas": 2, "selector": "a=b"}});
    let mut scale = kind.scale_of(&object);
    assert_eq!(scale["spec"], json!({"replicas": 3}));
    assert_eq!(scale["status"], json!({"replicas": 2, "selector": "a=b"}));
    scale["spec"]["replicas"] = 5.into();
    assert_eq!(kind.apply_scale(&object, &scale)["spec"]["replicas"], 5);
    let negative = json!({"metadata": {"name": "a", "namespace": "d"}, "spec": {"replicas": -1}});
    assert!(
        kind.validate(&negative, None)
            .to_string()
            .contains("non-negative")
    );
}

#[test]
fn declared_fields_can_be_selected() {
    let kind = crontabs();
    let fields = kind.selectable_fields(&json!({"metadata": {"name": "a"}, "spec": {"color": "red"}}));
    assert_eq!(fields.last().unwrap(), &("spec.color".into(), "red".to_owned()));
    assert!(kind.convert_field_label("spec.color").is_ok());
    assert_eq!(
        kind.convert_field_label("spec.x").unwrap_err(),
        "field label not supported: spec.x"
    );
}

#[test]
fn warns_of_added_finalizers_without_a_domain() {
    let with = |finalizers: &[&str]| json!({"metadata": {"finalizers": finalizers}});
    let new = with(&["old", "plain", "orphan", "example.com/a", "example.com"]);
    let warnings = crontabs().warnings(&new, Some(&with(&["old"])));
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].contains("including a path") && warnings[1].contains("\"plain\""));
}

/// The first version of [`definition`], with one more top-level property.
fn with_property(name: &str, schema: Value) -> CustomResource {
    let mut definition = definition();
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"][name] = schema;
    CustomResource::all(&definition).remove(0)
}

#[test]
fn defaults_add_no_unknown_field_to_embedded_metadata() {
    let default = json!({"name": "n", "odd": "x"});
    let fields =
        json!({"name": {"type": "string", "default": "n"}, "odd": {"type": "string", "default": "x"}});
    for mut schema in [
        json!({"default": {"metadata": default}}),
        json!({"default": {}, "properties": {"metadata": {"type": "object", "default": default}}}),
        json!({"default": {"metadata": {}}, "properties": {"metadata": {"type": "object", "properties": fields}}}),
    ] {
        schema["x-kubernetes-embedded-resource"] = true.into();
        let mut object = json!({});
        with_property("inner", schema.clone()).set_defaults(&mut object);
        assert_eq!(object["inner"], json!({"metadata": {"name": "n"}}), "{schema}");
    }
}

#[test]
fn rules_for_the_api_version_apply_to_every_update() {
    let object =
        json!({"apiVersion": "stable.example.com/v1", "metadata": {"name": "a", "resourceVersion": "1"}});
    for schema in [
        json!({"type": "string", "pattern": "v2$"}),
        json!({"type": "string", "x-kubernetes-validations": [{"rule": "self.endsWith('v2')"}]}),
    ] {
        let errors = with_property("apiVersion", schema).validate(&object, Some(&object));
        assert_eq!(errors.0.len(), 1, "{errors}");
        assert_eq!(errors.0[0].field, "apiVersion");
    }
}

#[test]
fn status_update_checks_the_selector_but_not_the_desired_replicas() {
    let kind = with_property("status", json!({"x-kubernetes-preserve-unknown-fields": true}));
    let old = json!({"metadata": {"name": "a", "resourceVersion": "1"}, "spec": {"replicas": -1}});
    let mut new = old.clone();
    new["status"] = json!({"replicas": 1, "selector": {"a": "b"}});
    let errors = kind.status().unwrap().validate(&new, &old);
    assert_eq!(errors.0.len(), 1, "{errors}");
    assert_eq!(errors.0[0].field, ".status.selector");
}

#[test]
fn stored_object_without_a_generation_is_read_with_the_first() {
    for (metadata, generation) in [
        (json!({}), 1),
        (json!({"generation": 0}), 1),
        (json!({"generation": 3}), 3),
    ] {
        let mut stored = json!({"metadata": metadata});
        crontabs().complete_stored(&mut stored);
        assert_eq!(stored["metadata"]["generation"], generation);
    }
}

#[test]
fn null_is_no_replica_count_or_selector() {
    let scaling = crontabs().scaling.unwrap();
    let errors = |obj: Value| {
        let mut e = FieldErrors::default();
        scaling.check(&obj, &mut e);
        e.0.len()
    };
    assert_eq!(errors(json!({"spec": null})), 0);
    assert_eq!(
        errors(json!({"spec": {"replicas": null}, "status": {"replicas": null, "selector": null}})),
        3
    );
}
