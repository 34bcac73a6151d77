//! Definitions that are nearly right: each is refused or served, and what it defines takes any object or refuses it.

use jiff::Timestamp;
use keelson_kinds::custom::CustomResource;
use keelson_kinds::{Kind, find};
use keelson_machinery::Value;
use keelson_schema::decode::{self, Strictness};
use keelson_schema::{structural, types};
use keelson_testkit::mutations::feed;
use serde_json::json;

const ROUNDS: usize = 800;

const PIECES: &[&str] = &[
    "null",
    "true",
    "-1",
    "0",
    "1e999",
    "9223372036854775808",
    "{}",
    "[]",
    "\"\"",
    "\"a\":",
    "{\"a\":",
    "[{",
    "}]",
    "\"type\":\"array\",",
    "\"type\":\"integer\",",
    "\"items\":{},",
    "\"properties\":{},",
    "\"additionalProperties\":{},",
    "\"x-kubernetes-int-or-string\":true,",
    "\"x-kubernetes-embedded-resource\":true,",
    "\"nullable\":true,",
    "\"x-kubernetes-list-type\":\"map\",",
    "\"x-kubernetes-list-type\":\"set\",",
    "\"uniqueItems\":true,",
    "\"default\":{\"a\":[1]},",
    "\"enum\":[1,\"a\",null],",
    "\"pattern\":\"(a*)*[\",",
    "\"format\":\"date-time\",",
    "\"anyOf\":[{}],",
    "\"not\":{},",
    "\"$ref\":\"#/a\",",
    "\"multipleOf\":0,",
    "self.all(x, x > 0)",
    "oldSelf",
    "[?(@",
    ")]",
    "[*]",
    "[-1]",
    "\\\\",
    ".a",
    "é",
    "spec",
    "status",
];

fn definition() -> Value {
    let text = json!({"type": "string", "pattern": "^[a-z]+$", "maxLength": 5, "format": "hostname"});
    let items = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        "maxItems": 9,
        "items": {"type": "object", "required": ["name"],
            "properties": {"name": text, "port": {"x-kubernetes-int-or-string": true}}}});
    let spec = json!({"type": "object", "required": ["size"], "default": {"size": 1, "items": []},
        "x-kubernetes-validations": [{"rule": "self.size < 10 && self.items.all(i, i.name != 'x')",
            "messageExpression": "string(self.size)"}],
        "properties": {"size": {"type": "integer", "minimum": 0, "multipleOf": 1, "default": 3}, "items": items,
            "kind": {"type": "string", "enum": ["a", "b"]},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
            "labels": {"type": "object", "additionalProperties": text},
            "ratio": {"type": "number", "maximum": 2.5, "nullable": true}}});
    let schema = json!({"type": "object",
        "properties": {"spec": spec, "status": {"type": "object", "properties": {"size": {"type": "integer"}}}}});
    let column = |kind: &str, path: &str| json!({"name": "N", "type": kind, "jsonPath": path});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
        "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.size",
            "statusReplicasPath": ".status.size", "labelSelectorPath": ".status.sel"}},
        "selectableFields": [{"jsonPath": ".spec.kind"}],
        "additionalPrinterColumns": [column("integer", ".spec.size"),
            column("string", ".spec.items[?(@.name==\"a\")].port"),
            column("date", ".spec['kind']"), column("string", ".spec.items[*].name")]});
    let names =
        json!({"plural": "as", "singular": "a", "kind": "A", "listKind": "AList", "shortNames": ["x"]});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "as.b.c"},
        "spec": {"group": "b.c", "scope": "Namespaced", "names": names, "versions": [version]},
        "status": {"acceptedNames": names}})
}

fn objects() -> Vec<Value> {
    let object =
        |spec: Value| json!({"apiVersion": "b.c/v1", "kind": "A", "metadata": {"name": "o"}, "spec": spec});
    let whole = json!({"size": 3, "items": [{"name": "a", "port": 80}, {"name": "a", "port": "http"}], "kind": "b",
        "free": {"a": {"b": [null, 1.5]}}, "labels": {"k": "v"}, "ratio": null});
    vec![
        object(whole),
        object(json!({"size": "no", "items": {"a": 1}, "labels": []})),
        object(json!([])),
    ]
}

/// Everything the server does with what is defined.
fn serves(definition: &Value) {
    let now = Timestamp::UNIX_EPOCH;
    for kind in CustomResource::all(definition) {
        let fields = structural::definition("a".into(), kind.schema().clone());
        let mut old: Option<Value> = None;
        for mut object in objects() {
            let _ = decode::normalize(&mut object, &fields);
            kind.set_defaults(&mut object);
            kind.prepare_create(&mut object);
            let _ = (
                kind.validate(&object, old.as_ref()).to_string(),
                kind.scale_of(&object),
            );
            assert_eq!(kind.cells(&object, now).len(), kind.columns().len());
            let _ = kind.selectable_fields(&object);
            let scaled = kind.apply_scale(&object, &json!({"spec": {"replicas": 2}}));
            if let (Some(status), Some(old)) = (kind.subresource("status"), &old) {
                let _ = status.validate(&scaled, old);
            }
            old = Some(object);
        }
    }
}

#[test]
fn any_definition_is_refused_or_served() {
    let kind = find("apiextensions.k8s.io", "customresourcedefinitions").unwrap();
    let fields = types::of("apiextensions.k8s.io", "v1", "CustomResourceDefinition").unwrap();
    let mut sample = definition();
    kind.set_defaults(&mut sample);
    assert!(
        kind.validate(&sample, None).is_empty(),
        "{}",
        kind.validate(&sample, None)
    );
    feed(&[sample.to_string().as_bytes()], PIECES, ROUNDS, |bytes| {
        let Ok(decoded) = decode::json(bytes, fields, Strictness::Ignore) else {
            return;
        };
        let mut definition = decoded.value;
        kind.set_defaults(&mut definition);
        let _ = kind.validate(&definition, None).to_string();
        // Also what is refused: others may have stored it.
        serves(&definition);
    });
}
