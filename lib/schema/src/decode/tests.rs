//!  what is refused, warned of, pruned.

use super::*;
use crate::types;
use serde_json::json;

fn pod() -> &'static TypeDef {
    types::of("", "v1", "Pod").unwrap()
}

fn deployment() -> &'static TypeDef {
    types::of("apps", "v1", "Deployment").unwrap()
}

fn refusal(def: &TypeDef, body: &str) -> String {
    json(body.as_bytes(), def, Strictness::Strict)
        .unwrap_err()
        .message
}

#[test]
fn unknown_and_duplicate_fields_are_told() {
    let body = r#"{"kind":"Deployment","apiVersion":"apps/v1","spec":{"foo":1,"replicas":1,"replicas":2,
        "template":{"spec":{"containers":[{"name":"a"},{"name":"b","bar":{}}]}}}}"#;
    assert_eq!(
        refusal(deployment(), body),
        "Deployment in version \"v1\" cannot be handled as a Deployment: strict decoding error: unknown field \
         \"spec.foo\", duplicate field \"spec.replicas\", unknown field \"spec.template.spec.containers[1].bar\""
    );
    let warned = json(body.as_bytes(), deployment(), Strictness::Warn).unwrap();
    assert_eq!(warned.warnings.len(), 3);
    assert_eq!(warned.value["spec"]["replicas"], 2);
    assert!(warned.value["spec"].get("foo").is_none());
    assert!(
        json(body.as_bytes(), deployment(), Strictness::Ignore)
            .unwrap()
            .warnings
            .is_empty()
    );
}

#[test]
fn wrong_types_read_as_gos() {
    let head = "Deployment in version \"v1\" cannot be handled as a Deployment: ";
    for (spec, why) in [
        (
            r#"{"replicas":"2"}"#,
            "json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32",
        ),
        (
            r#"{"replicas":1.5}"#,
            "json: cannot unmarshal number 1.5 into Go struct field DeploymentSpec.spec.replicas of type int32",
        ),
        (
            r#"{"template":{"spec":{"containers":{}}}}"#,
            "json: cannot unmarshal object into Go struct field PodSpec.spec.template.spec.containers of \
             type []v1.Container",
        ),
        (
            r#"{"template":[]}"#,
            "json: cannot unmarshal array into Go struct field DeploymentSpec.spec.template of type v1.PodTemplateSpec",
        ),
    ] {
        let body = format!(r#"{{"kind":"Deployment","apiVersion":"apps/v1","spec":{spec}}}"#);
        assert_eq!(refusal(deployment(), &body), format!("{head}{why}"));
    }
    assert_eq!(
        refusal(
            pod(),
            r#"{"spec":{"containers":[{"resources":{"limits":{"cpu":"x"}}}]}}"#
        ),
        "Pod in version \"v1\" cannot be handled as a Pod: quantities must match the regular expression \
         '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'"
    );
}

#[test]
fn values_become_what_go_would_write() {
    let body = r#"{"kind":"Pod","apiVersion":"v1","metadata":{"name":"a","labels":{},"creationTimestamp":null},
        "spec":{"containers":[{"name":"c","image":"","resources":{"limits":{"cpu":"0.5","memory":1024}},
        "env":[{"name":"E","valueFrom":{"resourceFieldRef":{"resource":"r"}}}]}],"hostNetwork":false,"nodeName":null}}"#;
    let decoded = json(body.as_bytes(), pod(), Strictness::Strict).unwrap();
    assert_eq!(
        decoded.value,
        json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "a"}, "status": {}, "spec": {"containers": [{
            "name": "c", "resources": {"limits": {"cpu": "500m", "memory": "1024"}},
            "env": [{"name": "E", "valueFrom": {"resourceFieldRef": {"resource": "r", "divisor": "0"}}}],
        }]}})
    );
    let bare = json(b"{\"kind\":\"Deployment\"}", deployment(), Strictness::Strict)
        .unwrap()
        .value;
    let pod = json!({"metadata": {}, "spec": {"containers": null}});
    assert_eq!(
        bare,
        json!({"kind": "Deployment", "metadata": {}, "spec": {"selector": null, "strategy": {}, "template": pod},
            "status": {}})
    );
}

#[test]
fn broken_bodies_are_clear_and_bounded() {
    let deep = format!("{}{}", "{\"a\":".repeat(10_000), "}".repeat(10_000));
    for body in ["", "{", "[]", "{}x", &deep, "{\"a\":\u{1}}", "nul"] {
        let status = json(body.as_bytes(), pod(), Strictness::Warn).unwrap_err();
        assert_eq!(status.code, 400, "{body:.20}");
        assert!(status.message.len() < 400);
    }
    assert!(refusal(pod(), "").ends_with("(<empty>)"));
    assert!(json(b"{\"metadata\":{\"name\":\"\xff\"}}", pod(), Strictness::Warn).is_ok());
}

#[test]
fn yaml_reads_as_json() {
    let body = b"kind: Pod\nspec:\n  containers:\n  - name: a\n    tty: yes\n  activeDeadlineSeconds: \
        010\n  bogus: 1\n";
    let decoded = yaml(body, pod(), Strictness::Warn).unwrap();
    assert_eq!(decoded.value["spec"]["containers"][0]["tty"], true);
    assert_eq!(decoded.value["spec"]["activeDeadlineSeconds"], 8);
    assert_eq!(decoded.warnings, ["unknown field \"spec.bogus\""]);
}

/// A custom resource with an embedded resource in the field `e`.
fn refusal_of_embedding(body: &Value) -> String {
    let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true});
    let schema = json!({"type": "object", "properties": {"e": embedded}});
    let schema = std::sync::Arc::new(crate::structural::Structural::of_resource(&schema, false));
    refusal(
        &crate::structural::definition("com.example.v1.T".into(), schema),
        &body.to_string(),
    )
}

#[test]
fn reports_root_metadata_first_and_embedded_metadata_last() {
    let body = json!({"a": 1, "e": {"metadata": {"u": 1}}, "metadata": {"u": 1}, "z": 1});
    let message = refusal_of_embedding(&body);
    let expected = ["metadata.u", "a", "z", "e.metadata.u"].map(|path| format!("unknown field {path:?}"));
    assert!(message.ends_with(&expected.join(", ")), "{message}");
}

#[test]
fn names_the_malformed_field_of_an_embedded_resource() {
    for (embedded, expected) in [
        (json!({"kind": 1}), "e.kind: Invalid value: 1: must be a string"),
        (
            json!({"metadata": {"name": 1}}),
            r#"e.metadata: Invalid value: {"name":1}: json: cannot unmarshal"#,
        ),
        (
            json!({"metadata": "a"}),
            "cannot unmarshal string into Go value of type v1.ObjectMeta",
        ),
    ] {
        let message = refusal_of_embedding(&json!({"e": embedded}));
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn findings_below_a_long_key_show_its_start() {
    let key = "k".repeat(10_000);
    let text = format!(
        r#"{{"{key}": {{{}"b": 1, "b": 1}}, "c": 1, "c": 1}}"#,
        r#""a": 1,"#.repeat(300)
    );
    let (_, duplicates) = untyped_noting_duplicates(text.as_bytes()).unwrap();
    let cut = format!(r#"duplicate field "{}...""#, &key[..1024]);
    assert!(duplicates == [cut.as_str(), r#"duplicate field "c""#]);

    let def = types::of("apiextensions.k8s.io", "v1", "CustomResourceDefinition").unwrap();
    let schema = json!({"openAPIV3Schema": {"properties": {key: {"a": 1, "b": 1}}}});
    let mut crd = json!({"spec": {"versions": [{"schema": schema}]}, "z": 1});
    let warnings = json(crd.to_string().as_bytes(), def, Strictness::Warn)
        .unwrap()
        .warnings;
    assert_eq!(warnings.last().unwrap(), r#"unknown field "z""#);
    for found in [warnings, fit_noting_unknown(&mut crd, def).unwrap()] {
        assert!(found[0].starts_with("unknown field \"spec.versions[0]") && found[0].ends_with("k...\""));
        assert!(found.iter().all(|text| text.len() < 1_100));
    }
}
