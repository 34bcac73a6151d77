//! Resolves a policy's parameters from its `paramKind` and a binding's `paramRef`.

use std::sync::Arc;

use keelson_machinery::labels::Selector;
use keelson_machinery::{GroupResource, GroupVersion, ObjectReader, meta};
use keelson_schema::resources;
use serde_json::Value;

use crate::value::str_of;

const DEFINITIONS: GroupResource = GroupResource::new("apiextensions.k8s.io", "customresourcedefinitions");

/// The resource of a kind, and whether it is namespaced; of custom kinds by their definition.
fn resource_of(kind: &Value, reader: &dyn ObjectReader) -> Option<(GroupResource, bool)> {
    let version = GroupVersion::parse(str_of(&kind["apiVersion"]))?;
    let name = str_of(&kind["kind"]);
    if let Some(info) = resources::find_kind(&version.group, &version.version, name) {
        return Some((info.group_resource(), info.namespaced));
    }
    let definitions = reader.list(&DEFINITIONS, None);
    let own = definitions
        .iter()
        .map(|definition| &definition["spec"])
        .find(|spec| spec["group"] == *version.group && spec["names"]["kind"] == name)?;
    let resource = GroupResource {
        group: version.group,
        resource: str_of(&own["names"]["plural"]).to_owned().into(),
    };
    Some((resource, own["scope"] == "Namespaced"))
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
    let (resource, namespaced) = resource_of(kind, reader).ok_or_else(|| {
        let (version, kind) = (str_of(&kind["apiVersion"]), str_of(&kind["kind"]));
        format!("paramKind kind `{version}, Kind={kind}` not known")
    })?;
    let own = str_of(&reference["namespace"]);
    let place = match (namespaced, own, namespace) {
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
            let mut all = reader.list(&resource, place);
            all.retain(|object| selector.matches(meta::labels(object)));
            all
        }
        name => reader.get(&resource, place, name).into_iter().collect(),
    };
    if found.is_empty() && reference["parameterNotFoundAction"] == "Deny" {
        return Err("no params found for policy binding with `Deny` parameterNotFoundAction".to_owned());
    }
    Ok(found.into_iter().map(Some).collect())
}
