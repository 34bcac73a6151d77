//! Type-checks a ValidatingAdmissionPolicy against the kinds it matches, for `status.typeChecking`.
//!
//! Objects are untyped when a policy runs, so these findings are only warnings. Built-in kinds come from the schema
//! tables; custom resources and aggregated APIs from the OpenAPI documents that the caller fetches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keelson_cel::admission::{Extras, compile_to, environment, with_variables};
use keelson_cel::schema::{Declaration, Untyped};
use keelson_cel::{Environment, ObjectType, Type};
use keelson_machinery::{GroupVersion, names};
use keelson_schema::resources;
use keelson_schema::types::{self, Shape, TypeDef};
use serde_json::{Value, json};

/// Kinds one policy is checked against, as upstream.
const KINDS_MAX: usize = 10;
/// How many combinations of group, version and resource are looked up.
const RESOURCES_MAX: usize = 10_000;
const KIND_EXTENSION: &str = "x-kubernetes-group-version-kind";

/// A field of the policy and what is wrong with its expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// `spec.validations[0].expression`
    pub field: String,
    pub text: String,
}

/// OpenAPI v3 documents by `GROUP/VERSION`.
pub type Documents = BTreeMap<String, Value>;

/// Group, version, and a resource or kind.
type Triple<'a> = (&'a str, &'a str, &'a str);

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn str_of(value: &Value) -> &str {
    value.as_str().unwrap_or("")
}

/// Checks a policy against the built-in kinds that its rules name without wildcards.
pub fn type_check(policy: &Value) -> Vec<Warning> {
    type_check_with(policy, &Documents::new())
}

/// The `GROUP/VERSION` of each document that [`type_check_with`] can use for this policy.
pub fn needed_documents(policy: &Value) -> BTreeSet<String> {
    let spec = &policy["spec"];
    let params = str_of(&spec["paramKind"]["apiVersion"]).split_once('/');
    let named: BTreeSet<_> = named_resources(spec)
        .map(|(group, version, _)| (group, version))
        .collect();
    let external = params.into_iter().chain(named).filter(|(group, version)| {
        names::is_dns1123_subdomain(group).is_empty()
            && names::is_dns1035_label(version).is_empty()
            && resources::all()
                .iter()
                .all(|info| info.group != *group || info.version != *version)
    });
    external
        .take(KINDS_MAX + 1)
        .map(|(group, version)| format!("{group}/{version}"))
        .collect()
}

/// Like [`type_check`], and also against the kinds in `documents`.
pub fn type_check_with(policy: &Value, documents: &Documents) -> Vec<Warning> {
    let spec = &policy["spec"];
    let kinds: BTreeSet<Triple> = named_resources(spec)
        .filter_map(|resource| kind_of(resource, documents))
        .collect();
    let environments: Vec<(String, Environment)> = kinds
        .into_iter()
        .take(KINDS_MAX)
        .filter_map(|(group, version, kind)| {
            let object = kind_type((group, version, kind), documents)?;
            Some((
                format!("{group}/{version}, Kind={kind}"),
                typed(spec, object, documents),
            ))
        })
        .collect();
    let mut warnings = Vec::new();
    for (index, validation) in items(&spec["validations"]).enumerate() {
        for field in ["expression", "messageExpression"] {
            let expression = str_of(&validation[field]);
            let wrong =
                environments
                    .iter()
                    .filter(|_| !expression.is_empty())
                    .filter_map(|(kind, environment)| {
                        let error = keelson_cel::compile(expression, environment).err()?;
                        Some(format!("{kind}: {error}\n"))
                    });
            let texts: Vec<String> = wrong.collect();
            if !texts.is_empty() {
                warnings.push(Warning {
                    field: format!("spec.validations[{index}].{field}"),
                    text: texts.join("\n"),
                });
            }
        }
    }
    warnings
}

fn named_resources(spec: &Value) -> impl Iterator<Item = Triple<'_>> {
    let combinations = items(&spec["matchConstraints"]["resourceRules"]).flat_map(|rule| {
        let list = move |field: &str| items(&rule[field]).map(str_of);
        list("apiGroups").flat_map(move |group| {
            list("apiVersions")
                .flat_map(move |version| list("resources").map(move |resource| (group, version, resource)))
        })
    });
    combinations.take(RESOURCES_MAX)
}

fn kind_of<'a>((group, version, resource): Triple<'a>, documents: &'a Documents) -> Option<Triple<'a>> {
    if let Some(info) = resources::find(group, version, resource) {
        return Some((group, version, &info.kind));
    }
    let collection = &documents.get(&format!("{group}/{version}"))?["paths"]
        [format!("/apis/{group}/{version}/{resource}")];
    Some((
        group,
        version,
        collection["get"][KIND_EXTENSION]["kind"].as_str()?,
    ))
}

fn kind_type((group, version, kind): Triple<'_>, documents: &Documents) -> Option<Type> {
    if let Some(built_in) = types::of(group, version, kind) {
        return Some(object_type(built_in, &mut BTreeMap::new()));
    }
    let wanted = json!({"group": group, "version": version, "kind": kind});
    let mut schemas = documents.get(&format!("{group}/{version}"))?["components"]["schemas"]
        .as_object()?
        .values();
    let schema = schemas.find(|schema| items(&schema[KIND_EXTENSION]).any(|found| *found == wanted))?;
    // References are not followed, so their fields stay unchecked. A CRD has only one, for its metadata.
    let mut of = Declaration::new(schema, kind, false, Untyped::Dynamic)?
        .cel_type()
        .clone();
    if let Type::Object(object) = &mut of {
        let metadata = object_type(&types::object_meta(), &mut BTreeMap::new());
        Arc::make_mut(object)
            .fields
            .insert("metadata".to_owned(), metadata);
    }
    Some(of)
}

/// The policy's environment with `object` of the given type.
fn typed(spec: &Value, object: Type, documents: &Documents) -> Environment {
    let kind = &spec["paramKind"];
    let mut plain = environment(Extras {
        params: kind.is_object(),
        authorizer: true,
    })
    .with("object", object.clone())
    .with("oldObject", object);
    let params = GroupVersion::parse(str_of(&kind["apiVersion"])).and_then(|version| {
        kind_type(
            (&version.group, &version.version, str_of(&kind["kind"])),
            documents,
        )
    });
    if let Some(params) = params {
        plain = plain.with("params", params);
    }
    items(&spec["variables"]).fold(with_variables(plain, &[]), |environment, variable| {
        let program = compile_to(str_of(&variable["expression"]), &environment, &[]);
        let output = program.map_or(Type::Dyn, |program| program.output().clone());
        with_variables(environment, &[(str_of(&variable["name"]).to_owned(), output)])
    })
}

/// The type of a built-in definition. A recursive reference becomes `dyn`.
fn object_type(of: &TypeDef, known: &mut BTreeMap<String, Option<Type>>) -> Type {
    match known.get(&*of.name) {
        Some(Some(made)) => return made.clone(),
        Some(None) => return Type::Dyn,
        None => known.insert(of.name.to_string(), None),
    };
    let fields = of
        .fields
        .iter()
        .map(|field| (field.name.to_string(), shape_type(&field.shape, known)));
    let made = Type::Object(Arc::new(ObjectType {
        name: of.go_name().to_owned(),
        fields: fields.collect(),
    }));
    known.insert(of.name.to_string(), Some(made.clone()));
    made
}

fn shape_type(shape: &Shape, known: &mut BTreeMap<String, Option<Type>>) -> Type {
    match shape {
        Shape::String | Shape::Duration | Shape::Quantity => Type::String,
        Shape::Bool => Type::Bool,
        Shape::Int32 | Shape::Int64 => Type::Int,
        Shape::Double => Type::Double,
        Shape::Bytes => Type::Bytes,
        Shape::Time | Shape::MicroTime => Type::Timestamp,
        Shape::Strings => Type::list(Type::String),
        Shape::Object(def) => object_type(def, known),
        Shape::List(item) => Type::list(shape_type(item, known)),
        Shape::Map(item) => Type::map(Type::String, shape_type(item, known)),
        _ => Type::Dyn,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(validation: Value) -> Vec<Warning> {
        type_check(
            &json!({"spec": {"validations": [validation], "matchConstraints": {"resourceRules": [
            {"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments", "deployments/scale"]},
            {"apiGroups": ["*"], "apiVersions": ["v1"], "resources": ["pods"]}]}}}),
        )
    }

    #[test]
    fn checks_custom_resources_against_their_openapi_schema() {
        let kind = json!({"group": "example.com", "version": "v1", "kind": "Pool"});
        let document = json!({"paths": {"/apis/example.com/v1/pools": {"get": {KIND_EXTENSION: kind}}},
            "components": {"schemas": {"Pool": {KIND_EXTENSION: [kind], "type": "object",
                "properties": {"size": {"type": "integer"}}}}}});
        let policy = json!({"spec": {
            "validations": [{"expression": "object.size > size(object.metadata.labels)"},
                {"expression": "object.sise > 1"}],
            "matchConstraints": {"resourceRules": [{"apiGroups": ["example.com", "apps", "*"], "apiVersions": ["v1"],
                "resources": ["pools"]}]}}});
        assert_eq!(Vec::from_iter(needed_documents(&policy)), ["example.com/v1"]);
        let warnings = type_check_with(&policy, &[("example.com/v1".to_owned(), document)].into());
        assert!(
            matches!(&warnings[..], [only] if only.text.contains("undefined field 'sise'")),
            "{warnings:?}"
        );
    }

    #[test]
    fn reports_type_mismatches() {
        assert_eq!(
            checked(json!({"expression": "object.spec.template.spec.containers.all(c, c.image != '')"})),
            []
        );
        let warnings = checked(json!({"expression": "object.spec.replicas > '1'",
            "messageExpression": "'got ' + object.spec.replicas"}));
        let fields: Vec<&str> = warnings.iter().map(|warning| warning.field.as_str()).collect();
        assert_eq!(
            fields,
            [
                "spec.validations[0].expression",
                "spec.validations[0].messageExpression"
            ]
        );
        assert_eq!(
            warnings[0].text,
            "apps/v1, Kind=Deployment: ERROR: <input>:1:22: found no matching overload for '_>_' applied to \
             '(int, string)'\n | object.spec.replicas > '1'\n | .....................^\n"
        );
        assert!(warnings[1].text.contains("'_+_' applied to '(string, int)'"));
    }
}
