//! The outline of a CRD: all that the server reads often, which leaves out the schemas.
//!
//! A parsed schema takes many times its text, so schemas stay compressed in the cache until they are needed. In the
//! outline, each version's `schema` is replaced by `{"digest": "...", "hasExpressions": true}`, so two outlines have
//! equal `spec`s if their CRDs have. Labels, managed fields and annotations other than the API approval are left out.

use std::ops::Range;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_kinds::extensions::lifecycle;
use keelson_machinery::Value;
use parking_lot::Mutex;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::cache::Entry;
use crate::storage::codec;

/// The outline of a cached CRD.
pub(crate) fn of(entry: &Entry) -> Arc<Value> {
    entry.outline().unwrap_or_else(|| Arc::new(parse(&entry.json())))
}

/// The outline of a CRD's compact JSON.
pub(super) fn parse(text: &[u8]) -> Value {
    let (mut short, mut taken) = (Vec::new(), 0);
    for place in schema_places(text).into_iter().flatten() {
        let schema = &text[place.clone()];
        let summary = json!({
            "digest": STANDARD.encode(Sha256::digest(schema)),
            "hasExpressions": memchr::memmem::find(schema, br#""x-kubernetes-validations":"#).is_some(),
        });
        short.extend_from_slice(&text[taken..place.start]);
        short.extend_from_slice(summary.to_string().as_bytes());
        taken = place.end;
    }
    short.extend_from_slice(&text[taken..]);
    let mut outline: Value = serde_json::from_slice(&short).unwrap_or_default();
    if let Some(Value::Object(metadata)) = outline.get_mut("metadata") {
        metadata.remove("labels");
        metadata.remove("managedFields");
        if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
            annotations.retain(|name, _| name == lifecycle::APPROVAL);
        }
    }
    outline
}

/// Whether the schema of an outline's version may have CEL rules.
pub(super) fn has_expressions(version: &Value) -> bool {
    version["schema"]["hasExpressions"] == true
}

/// The place of each version's `schema`, in the order of `spec.versions`.
fn schema_places(text: &[u8]) -> Vec<Option<Range<usize>>> {
    let spec = codec::member_start(text, 0, "spec");
    let Some(versions) = spec.and_then(|spec| codec::member(text, spec, "versions")) else {
        return Vec::new();
    };
    let (mut places, mut at) = (Vec::new(), versions.start + 1);
    for version in codec::items(&text[versions]) {
        places.push(codec::member(text, at, "schema"));
        at += version.len() + 1;
    }
    places
}

/// The text that a CRD's schemas are read from.
pub(super) struct Source(Mutex<Arc<Entry>>);

impl Source {
    pub(super) fn new(entry: Arc<Entry>) -> Self {
        Self(Mutex::new(entry))
    }

    /// Moves on to a revision with the same `spec`, so that the older one can be freed.
    pub(super) fn renew(&self, entry: Arc<Entry>) {
        *self.0.lock() = entry;
    }

    /// Parses the `openAPIV3Schema` of the version with this index; null if it has none.
    pub(super) fn schema(&self, index: usize) -> Value {
        let entry = self.0.lock().clone();
        let text = entry.json();
        let place = schema_places(&text).into_iter().nth(index).flatten();
        let Some(place) = place.and_then(|place| codec::member(&text, place.start, "openAPIV3Schema")) else {
            return Value::Null;
        };
        serde_json::from_slice(&text[place]).unwrap_or_else(|error| {
            tracing::error!(crd = entry.name(), %error, "cannot parse a schema; refusing new objects");
            json!({"x-kubernetes-preserve-unknown-fields": true, "not": {}})
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Progress;
    use crate::registry::Registry;
    use crate::storage::Etcd;

    fn schema(rule: Option<&str>) -> Value {
        let field = json!({"type": "string", "description": r#"Has "schema":{ and ] in it. "#.repeat(10)});
        let fields: serde_json::Map<String, Value> =
            (0..100).map(|n| (format!("f{n}"), field.clone())).collect();
        let mut schema = json!({"type": "object", "properties": fields});
        if let Some(rule) = rule {
            schema["x-kubernetes-validations"] = json!([{"rule": rule}]);
        }
        schema
    }

    fn definition(rule: &str) -> Value {
        let version = |name: &str, rule: Option<&str>| {
            let schema = schema(rule);
            json!({"name": name, "schema": {"openAPIV3Schema": schema}})
        };
        let annotations = json!({"api-approved.kubernetes.io": "unapproved", "other": "long"});
        json!({
            "metadata": {"name": "as.example.com", "annotations": annotations},
            "spec": {"group": "example.com",
                "versions": [version("v1", None), {"name": "v2"}, version("v3", Some(rule)), version("v4", None)]},
            "status": {"storedVersions": ["v1"]},
        })
    }

    fn outline(definition: &Value) -> Value {
        parse(definition.to_string().as_bytes())
    }

    #[test]
    fn outline_has_digests_in_place_of_schemas() {
        let short = outline(&definition("true"));
        assert!(short.to_string().len() < 1_000, "{short}");
        assert_eq!(short["status"]["storedVersions"][0], "v1");
        assert_eq!(
            short["metadata"]["annotations"],
            json!({"api-approved.kubernetes.io": "unapproved"})
        );
        let versions = short["spec"]["versions"].as_array().unwrap();
        assert_eq!(versions[0]["schema"], versions[3]["schema"]);
        assert_eq!(versions[1], json!({"name": "v2"}));
        assert_eq!(
            Vec::from_iter(versions.iter().map(has_expressions)),
            [false, false, true, false]
        );
        assert_ne!(outline(&definition("false"))["spec"], short["spec"]);
        for odd in [
            json!({}),
            json!({"spec": {"versions": null}}),
            json!({"spec": {"versions": []}}),
        ] {
            assert_eq!(outline(&odd), odd);
        }
    }

    #[tokio::test]
    async fn cached_crd_keeps_no_parsed_schema() {
        let registry = Registry::new(&Progress::start(Etcd::nowhere(), "/progress"));
        let definitions = registry.find("apiextensions.k8s.io", "v1", "customresourcedefinitions");
        let served = codec::serve(definition("true").to_string().as_bytes(), 7).unwrap();
        let text = served.json.clone();
        let entry = Arc::new(definitions.unwrap().hub.entry_of("as.example.com", 7, served));
        assert_eq!(entry.json(), text);
        assert!(entry.text.front().len() < 1_000, "the rest is compressed");
        assert!(!Arc::ptr_eq(&entry.value(), &entry.value()));
        assert!(Arc::ptr_eq(&of(&entry), &of(&entry)));
        let source = Source::new(entry);
        assert_eq!(
            [0, 1, 2, 4].map(|index| source.schema(index)),
            [schema(None), Value::Null, schema(Some("true")), Value::Null]
        );
    }
}
