//! Publishes the schemas of custom resources, with the type and metadata fields that every resource has.
//!
//! v2 cannot express everything in a structural schema. As upstream, it omits whatever would make a client reject a
//! valid object.

use std::collections::HashMap;

use keelson_schema::resources::ResourceInfo;
use serde_json::{Map, Value, json};

use crate::descriptions::Descriptions;
use crate::schema::{Form, META, is_built_in};

/// One version of a custom resource.
#[derive(Clone, Debug)]
pub struct Custom<'a> {
    pub info: &'a ResourceInfo,
    pub list_kind: &'a str,
    /// `openAPIV3Schema`.
    pub schema: &'a Value,
    /// Another whenever anything of these is: documents are known by it.
    pub stamp: String,
}

/// The name of a definition: `com.example.stable.v1.CronTab`.
pub fn definition_name(group: &str, version: &str, kind: &str) -> String {
    let mut parts: Vec<&str> = group.split('.').rev().collect();
    parts.extend([version, kind]);
    parts.join(".")
}

/// Returns the schema to publish for a version of a custom resource.
pub(crate) type Schemas<'a> = &'a (dyn Fn(&ResourceInfo) -> Value + Sync);

/// What a schema's definitions are named, and of what.
pub(crate) struct Definitions<'a>(HashMap<String, (&'a Custom<'a>, bool)>, Option<Schemas<'a>>);

impl<'a> Definitions<'a> {
    pub(crate) fn of(customs: &'a [Custom<'a>], schemas: Option<Schemas<'a>>) -> Self {
        let names = customs.iter().flat_map(|custom| {
            let name = |kind: &str| definition_name(&custom.info.group, &custom.info.version, kind);
            let kind = &custom.info.kind;
            [
                (name(kind), (custom, false)),
                (name(custom.list_kind), (custom, true)),
            ]
        });
        Self(names.collect(), schemas)
    }

    /// The kind of a resource's lists. A CRD can choose its own.
    pub(crate) fn list_kind(&self, info: &ResourceInfo) -> String {
        match self
            .0
            .get(&definition_name(&info.group, &info.version, &info.kind))
        {
            Some((custom, _)) => custom.list_kind.to_owned(),
            None => format!("{}List", info.kind),
        }
    }

    /// The schema of a definition, where it is of a custom resource. A CRD cannot replace a built-in definition.
    pub(crate) fn get(&self, name: &str, descriptions: &Descriptions, form: Form) -> Option<Value> {
        let (custom, is_list) = self.0.get(name).filter(|_| !is_built_in(name))?;
        let loaded = self.1.map(|load| load(custom.info));
        let custom = &Custom {
            info: custom.info,
            list_kind: custom.list_kind,
            schema: loaded.as_ref().unwrap_or(custom.schema),
            stamp: custom.stamp.clone(),
        };
        Some(match is_list {
            true => list(custom, descriptions, form),
            false => whole(custom, descriptions, form),
        })
    }
}

const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
const SELECTABLE: &str = "x-kubernetes-selectable-fields";

fn whole(custom: &Custom<'_>, descriptions: &Descriptions, form: Form) -> Value {
    let mut schema = match (form, custom.schema.is_object()) {
        (_, false) => json!({"type": "object"}),
        // With any fields at all kubectl would refuse all others.
        (Form::V2, _) if custom.schema[PRESERVE] == true => json!({"type": "object"}),
        (Form::V2, _) => simplified(custom.schema),
        (Form::V3, _) => custom.schema.clone(),
    };
    if schema.get("properties").is_some() || form == Form::V3 && custom.schema.is_object() {
        embed(&mut schema, form, descriptions);
        add_type(&mut schema, form, descriptions);
    }
    add_kind(&mut schema, custom, &custom.info.kind);
    add_selectable_fields(&mut schema, custom);
    schema
}

fn list(custom: &Custom<'_>, descriptions: &Descriptions, form: Form) -> Value {
    let ResourceInfo {
        group,
        version,
        kind,
        resource,
        ..
    } = custom.info;
    let text = format!(
        "List of {resource}. More info: \
         https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md"
    );
    let mut schema = json!({
        "description": format!("{} is a list of {kind}", custom.list_kind),
        "type": "object",
        "required": ["items"],
        "properties": {"items": {
            "description": text, "type": "array",
            "items": reference(form, &definition_name(group, version, kind)),
        }},
    });
    add_type(&mut schema, form, descriptions);
    schema["properties"]["metadata"] = reference(form, &format!("{META}.ListMeta"));
    add_kind(&mut schema, custom, custom.list_kind);
    add_selectable_fields(&mut schema, custom);
    schema
}

/// In v3 a reference may have no siblings.
fn reference(form: Form, name: &str) -> Value {
    match form {
        Form::V2 => form.reference(name),
        Form::V3 => json!({"allOf": [form.reference(name)]}),
    }
}

fn add_kind(schema: &mut Value, custom: &Custom<'_>, kind: &str) {
    schema["x-kubernetes-group-version-kind"] =
        json!([{"group": custom.info.group, "kind": kind, "version": custom.info.version}]);
}

fn add_selectable_fields(schema: &mut Value, custom: &Custom<'_>) {
    if let Some(fields) = custom.schema.get(SELECTABLE) {
        schema[SELECTABLE] = fields.clone();
    }
}

/// `apiVersion`, `kind` and `metadata`, described as those of all kinds.
fn add_type(schema: &mut Value, form: Form, descriptions: &Descriptions) {
    const EXAMPLE: &str = "io.k8s.api.core.v1.Pod";
    for (name, mut field) in [
        ("apiVersion", json!({"type": "string"})),
        ("kind", json!({"type": "string"})),
        ("metadata", reference(form, &format!("{META}.ObjectMeta"))),
    ] {
        if let Some(text) = descriptions.field(EXAMPLE, name) {
            field["description"] = text.into();
        }
        schema["properties"][name] = field;
    }
}

/// Spells out what the embedded-resource and int-or-string extensions imply.
fn embed(schema: &mut Value, form: Form, descriptions: &Descriptions) {
    let Some(map) = schema.as_object_mut() else { return };
    for (key, below) in map.iter_mut() {
        match (key.as_str(), below) {
            ("properties", Value::Object(fields)) => {
                fields
                    .values_mut()
                    .for_each(|field| embed(field, form, descriptions));
            }
            ("items" | "additionalProperties", below) => embed(below, form, descriptions),
            _ => {}
        }
    }
    let has_union = !schema["anyOf"].is_null() || !schema["allOf"].is_null();
    if form == Form::V3 && schema["x-kubernetes-int-or-string"] == true && !has_union {
        schema["anyOf"] = json!([{"type": "integer"}, {"type": "string"}]);
    }
    let is_open = form == Form::V2 && schema[PRESERVE] == true;
    if schema["x-kubernetes-embedded-resource"] != true || is_open {
        return;
    }
    add_type(schema, form, descriptions);
    let mut required = schema["required"].as_array().cloned().unwrap_or_default();
    for name in ["kind", "apiVersion"] {
        if required.iter().all(|one| one != name) {
            required.push(name.into());
        }
    }
    schema["required"] = required.into();
}

/// The schema without what v2, or kubectl's reading of it, cannot take.
fn simplified(schema: &Value) -> Value {
    let Some(map) = schema.as_object() else {
        return schema.clone();
    };
    let nullable = schema["nullable"] == true;
    let open = nullable || schema[PRESERVE] == true;
    let mut kept = Map::new();
    for (key, value) in map {
        let value = match key.as_str() {
            "allOf" | "anyOf" | "oneOf" | "not" | "nullable" | "default" => continue,
            // kubectl cannot load a document that has an array without items.
            "type" if nullable || open && (value == "array" || value == "object") => continue,
            "required" => {
                let is_nullable = |name: &Value| {
                    let field = schema["properties"].get(name.as_str().unwrap_or(""));
                    field.unwrap_or(&schema["additionalProperties"])["nullable"] == true
                };
                let names: Vec<Value> = value
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter(|name| !is_nullable(name))
                    .cloned()
                    .collect();
                if names.is_empty() {
                    continue;
                }
                names.into()
            }
            "properties" | "items" if open => continue,
            "properties" => {
                let fields = value.as_object().into_iter().flatten();
                fields
                    .map(|(name, field)| (name.clone(), simplified(field)))
                    .collect()
            }
            "items" | "additionalProperties" => simplified(value),
            _ => value.clone(),
        };
        kept.insert(key.clone(), value);
    }
    kept.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{documents, hash, v2, v3, v3_index};

    fn info() -> ResourceInfo {
        let mut info = keelson_schema::resources::find("apps", "v1", "deployments")
            .unwrap()
            .clone();
        for (field, value) in [
            (&mut info.group, "stable.example.com"),
            (&mut info.kind, "CronTab"),
            (&mut info.resource, "crontabs"),
        ] {
            *field = value.into();
        }
        info.subresources.clear();
        info
    }

    fn published(schema: &Value, name: &str) -> (Value, Value) {
        let info = info();
        let customs = [Custom {
            info: &info,
            list_kind: "CronTabList",
            schema,
            stamp: "1".to_owned(),
        }];
        let swagger: Value = serde_json::from_slice(&v2("v1", &customs, &[])).unwrap();
        let path = "apis/stable.example.com/v1";
        assert!(
            documents(&customs).contains(path) && documents(&customs).contains("apis/stable.example.com")
        );
        let third: Value = serde_json::from_slice(&v3(path, "v1", &customs).unwrap()).unwrap();
        let patch = &third["paths"][format!("/{path}/namespaces/{{namespace}}/crontabs/{{name}}")]["patch"];
        let taken = patch["requestBody"]["content"].as_object().unwrap();
        assert!(taken.contains_key("application/merge-patch+json"));
        assert!(!taken.contains_key("application/strategic-merge-patch+json"));
        crate::tests::check_references(&third, &third);
        (
            swagger["definitions"][name].clone(),
            third["components"]["schemas"][name].clone(),
        )
    }

    #[test]
    fn schemas_are_published_with_type_and_metadata() {
        let schema = json!({"type": "object", "description": "d",
            "properties": {"spec": {"type": "object", "properties": {
            "a": {"type": "string", "nullable": true}, "b": {"anyOf": [{"type": "string"}], PRESERVE: true},
            "pod": {"type": "object", "x-kubernetes-embedded-resource": true},
        }}}});
        let name = "com.example.stable.v1.CronTab";
        let (second, third) = published(&schema, name);
        for published in [&second, &third] {
            let fields = published["properties"].as_object().unwrap();
            assert!(
                ["apiVersion", "kind", "metadata", "spec"]
                    .iter()
                    .all(|field| fields.contains_key(*field))
            );
            assert_eq!(published["x-kubernetes-group-version-kind"][0]["kind"], "CronTab");
            assert_eq!(
                published["properties"]["spec"]["properties"]["pod"]["required"],
                json!(["kind", "apiVersion"])
            );
        }
        let fields = &second["properties"]["spec"]["properties"];
        assert_eq!(
            (&fields["a"], &fields["b"]),
            (&json!({}), &json!({PRESERVE: true}))
        );
        assert_eq!(third["properties"]["spec"]["properties"]["a"]["nullable"], true);
        let (list, _) = published(&schema, "com.example.stable.v1.CronTabList");
        assert_eq!(
            list["properties"]["items"]["items"]["$ref"],
            format!("#/definitions/{name}")
        );
    }

    #[test]
    fn v2_omits_what_clients_would_misread() {
        let schema = json!({"required": ["a", "b"], "properties": {
            "a": {"type": "string", "nullable": true}, "b": {"type": "array", "items": {}, PRESERVE: true}}});
        assert_eq!(
            simplified(&schema),
            json!({"required": ["b"], "properties": {"a": {}, "b": {PRESERVE: true}}})
        );
    }

    #[test]
    fn an_open_schema_says_nothing_in_v2() {
        let schema = json!({"type": "object", PRESERVE: true, "properties": {"spec": {"type": "object"}}});
        let (second, _) = published(&schema, "com.example.stable.v1.CronTab");
        let kinds = json!([{"group": "stable.example.com", "kind": "CronTab", "version": "v1"}]);
        assert_eq!(
            second,
            json!({"type": "object", "x-kubernetes-group-version-kind": kinds})
        );
    }

    #[test]
    fn documents_are_known_by_what_they_tell() {
        let (info, schema) = (info(), json!({"type": "object"}));
        let custom = |stamp: &str| {
            [Custom {
                info: &info,
                list_kind: "CronTabList",
                schema: &schema,
                stamp: stamp.to_owned(),
            }]
        };
        let own = "apis/stable.example.com/v1";
        for (path, changes) in [("v2", true), (own, true), ("apis/apps/v1", false)] {
            assert_eq!(
                hash(path, "v1", &custom("1")) != hash(path, "v1", &custom("2")),
                changes,
                "{path}"
            );
        }
        let index = String::from_utf8(v3_index("v1", &custom("1"))).unwrap();
        assert!(index.contains(&format!("/openapi/v3/{own}?hash=")));
    }

    #[test]
    fn publishes_a_custom_list_kind() {
        let (info, schema) = (info(), json!({"type": "object"}));
        let customs = [Custom {
            info: &info,
            list_kind: "Schedule",
            schema: &schema,
            stamp: String::new(),
        }];
        let text = String::from_utf8(v3("apis/stable.example.com/v1", "v1", &customs).unwrap()).unwrap();
        assert!(text.contains(r#""com.example.stable.v1.Schedule":"#));
        assert!(text.contains("#/components/schemas/com.example.stable.v1.Schedule"));
        assert!(!text.contains("CronTabList"));
    }

    #[test]
    fn lists_have_the_selectable_fields_of_their_items() {
        let schema = json!({"type": "object", SELECTABLE: [{"fieldPath": "spec.a"}]});
        let (second, third) = published(&schema, "com.example.stable.v1.CronTabList");
        assert_eq!(second[SELECTABLE], schema[SELECTABLE]);
        assert_eq!(third[SELECTABLE], schema[SELECTABLE]);
    }

    #[test]
    fn crd_cannot_replace_a_built_in_definition() {
        let info = ResourceInfo {
            group: "core.api.k8s.io".into(),
            kind: "Pod".into(),
            ..info()
        };
        let customs = [Custom {
            info: &info,
            list_kind: "PodList",
            schema: &json!({"type": "object", "properties": {"forged": {"type": "string"}}}),
            stamp: "1".to_owned(),
        }];
        for document in [v2("v1", &customs, &[]), v3("api/v1", "v1", &customs).unwrap()] {
            assert!(!String::from_utf8(document).unwrap().contains(r#""forged""#));
        }
    }
}
