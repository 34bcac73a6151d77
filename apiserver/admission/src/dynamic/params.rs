//! Resolves a policy's parameters from its `paramKind` and a binding's `paramRef`.

use std::sync::Arc;

use keelson_machinery::labels::Selector;
use keelson_machinery::{GroupResource, GroupVersion, GroupVersionResource, ObjectReader, Status, meta};
use keelson_schema::resources;
use serde_json::Value;

use super::Versions;
use crate::value::{items, str_of};

/// Where the objects of a `paramKind` are.
struct Source {
    resource: GroupResource,
    is_namespaced: bool,
    /// A custom resource whose versions differ only in `apiVersion`.
    converts_by_name: bool,
}

/// `None` if the kind is not served in that version.
fn source_of(kind: &Value, reader: &dyn ObjectReader) -> Option<Source> {
    let version = GroupVersion::parse(str_of(&kind["apiVersion"]))?;
    let name = str_of(&kind["kind"]);
    if let Some(info) = resources::find_kind(&version.group, &version.version, name) {
        return Some(Source {
            resource: info.group_resource(),
            is_namespaced: info.namespaced,
            converts_by_name: false,
        });
    }
    let is_served = |one: &Value| one["name"] == *version.version && one["served"] == true;
    let definitions = reader.crd_outlines();
    let own = definitions
        .iter()
        .map(|definition| &definition["spec"])
        .find(|spec| spec["group"] == *version.group && spec["names"]["kind"] == name)?;
    if !items(&own["versions"]).any(is_served) {
        return None;
    }
    Some(Source {
        resource: GroupResource {
            group: version.group,
            resource: str_of(&own["names"]["plural"]).to_owned().into(),
        },
        is_namespaced: own["scope"] == "Namespaced",
        converts_by_name: own["conversion"]["strategy"] != "Webhook",
    })
}

fn not_served(kind: &Value) -> String {
    let (version, kind) = (str_of(&kind["apiVersion"]), str_of(&kind["kind"]));
    format!("failed to find resource referenced by paramKind: '{version}, Kind={kind}'")
}

/// Why a policy with this `paramKind` cannot be used, whatever its bindings say.
pub(super) fn kind_problem(kind: &Value, reader: &dyn ObjectReader) -> Option<String> {
    (!kind.is_null() && source_of(kind, reader).is_none()).then(|| not_served(kind))
}

/// The parameters a binding gives a policy, each for an evaluation of its own; `None` is an evaluation without.
///
/// # Errors
/// Why the binding cannot be used.
pub fn collect(
    kind: &Value,
    reference: &Value,
    namespace: &str,
    reader: &dyn ObjectReader,
) -> Result<Vec<Option<Arc<Value>>>, String> {
    if kind.is_null() || reference.is_null() {
        return Ok(vec![None]);
    }
    let source = source_of(kind, reader).ok_or_else(|| not_served(kind))?;
    let own = str_of(&reference["namespace"]);
    let place = match (source.is_namespaced, own, namespace) {
        (false, "", _) => None,
        (false, _, _) => {
            return Err(
                "paramRef.namespace must not be provided for a cluster-scoped `paramKind`".to_owned(),
            );
        }
        (true, "", "") => {
            return Err(
                "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources"
                    .to_owned(),
            );
        }
        (true, "", namespace) => Some(namespace),
        (true, own, _) => Some(own),
    };
    let found = match str_of(&reference["name"]) {
        "" => {
            let selector = Selector::from_label_selector(&reference["selector"])?;
            let mut all = reader.list(&source.resource, place);
            all.retain(|object| selector.matches(meta::labels(object)));
            all
        }
        name => reader.get(&source.resource, place, name).into_iter().collect(),
    };
    if found.is_empty() && reference["parameterNotFoundAction"] == "Deny" {
        return Err("no params found for policy binding with `Deny` parameterNotFoundAction".to_owned());
    }
    let in_version = |mut object: Arc<Value>| {
        if source.converts_by_name && object["apiVersion"] != kind["apiVersion"] {
            Arc::make_mut(&mut object)["apiVersion"] = kind["apiVersion"].clone();
        }
        Some(object)
    };
    Ok(found.into_iter().map(in_version).collect())
}

/// The parameters from [`collect`] in the version that `kind` names.
pub(super) fn converted(
    kind: &Value,
    parameters: Vec<Option<Arc<Value>>>,
    versions: &dyn Versions,
    reader: &dyn ObjectReader,
) -> Result<Vec<Option<Arc<Value>>>, Status> {
    let wanted = str_of(&kind["apiVersion"]);
    if parameters
        .iter()
        .flatten()
        .all(|object| meta::api_version(object) == wanted)
    {
        return Ok(parameters);
    }
    let (Some(source), Some(version)) = (source_of(kind, reader), GroupVersion::parse(wanted)) else {
        return Err(Status::internal(not_served(kind)));
    };
    let resource = GroupVersionResource {
        group: version.group,
        version: version.version,
        resource: source.resource.resource,
    };
    let converted = versions.parameters(resource, parameters.into_iter().flatten().collect())?;
    Ok(converted.into_iter().map(Some).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::reader;

    #[test]
    fn custom_parameters_come_in_the_named_served_version() {
        let kind = GroupResource::new("apiextensions.k8s.io", "customresourcedefinitions").to_string();
        let definition = json!({"kind": kind, "metadata": {"name": "caps.example.com"},
            "spec": {"group": "example.com", "scope": "Cluster", "names": {"kind": "Cap", "plural": "caps"},
                "versions": [{"name": "v1", "served": false}, {"name": "v2", "served": true}]}});
        let cap =
            json!({"apiVersion": "example.com/v1", "kind": "caps.example.com", "metadata": {"name": "c"}});
        let objects = reader(&[definition, cap]);
        let kind = |version: &str| json!({"apiVersion": format!("example.com/{version}"), "kind": "Cap"});
        assert!(kind_problem(&kind("v1"), &objects).is_some());
        assert_eq!(kind_problem(&kind("v2"), &objects), None);
        let found = collect(&kind("v2"), &json!({"name": "c"}), "", &objects).unwrap();
        assert_eq!(found[0].as_ref().unwrap()["apiVersion"], "example.com/v2");
    }
}
