//! Quota scopes, which restrict a quota to some pods or claims.

use keelson_machinery::GroupResource;
use serde_json::Value;

use crate::json::{items, str_of};
use crate::resources::{PodResources, Qos};
use crate::selector;

/// Whether the object is in every scope of the quota. A scoped quota applies only to pods and claims.
pub fn in_scopes(resource: &GroupResource, quota: &Value, object: &Value) -> bool {
    let spec = &quota["spec"];
    let plain = items(&spec["scopes"]).map(|scope| (str_of(scope), &Value::Null));
    let selected = items(&spec["scopeSelector"]["matchExpressions"])
        .map(|expression| (str_of(&expression["scopeName"]), expression));
    let is_pod = resource.group.is_empty() && resource.resource == "pods";
    let is_claim = resource.group.is_empty() && resource.resource == "persistentvolumeclaims";
    plain.chain(selected).all(|(scope, expression)| match scope {
        "VolumeAttributesClass" => is_claim && selects_attributes_class(expression, object),
        _ => is_pod && in_scope(scope, expression, &object["spec"]),
    })
}

fn in_scope(scope: &str, expression: &Value, spec: &Value) -> bool {
    let terminating = spec["activeDeadlineSeconds"]
        .as_i64()
        .is_some_and(|seconds| seconds >= 0);
    match scope {
        "Terminating" => terminating,
        "NotTerminating" => !terminating,
        "BestEffort" => is_best_effort(spec),
        "NotBestEffort" => !is_best_effort(spec),
        "PriorityClass" => {
            let class = spec["priorityClassName"]
                .as_str()
                .filter(|class| !class.is_empty());
            selects(expression, class)
        }
        "CrossNamespacePodAffinity" => crosses_namespaces(spec),
        _ => false,
    }
}

/// A scope without an expression requires only that there is a value.
fn selects(expression: &Value, value: Option<&str>) -> bool {
    let values: Vec<&str> = items(&expression["values"]).map(str_of).collect();
    selector::holds(
        expression["operator"].as_str().unwrap_or("Exists"),
        &values,
        value,
    )
}

/// While its volume is being modified, a claim counts against every class involved.
fn selects_attributes_class(expression: &Value, claim: &Value) -> bool {
    let classes = [
        &claim["spec"]["volumeAttributesClassName"],
        &claim["status"]["currentVolumeAttributesClassName"],
        &claim["status"]["modifyVolumeStatus"]["targetVolumeAttributesClassName"],
    ];
    let mut classes = classes
        .into_iter()
        .map(str_of)
        .filter(|class| !class.is_empty())
        .peekable();
    if classes.peek().is_none() {
        return selects(expression, None);
    }
    classes.any(|class| selects(expression, Some(class)))
}

fn is_best_effort(spec: &Value) -> bool {
    PodResources::from_json_spec(spec).qos() == Qos::BestEffort
}

fn crosses_namespaces(spec: &Value) -> bool {
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let affinity = &spec["affinity"][kind];
        let required = items(&affinity["requiredDuringSchedulingIgnoredDuringExecution"]);
        let preferred = items(&affinity["preferredDuringSchedulingIgnoredDuringExecution"]);
        let mut terms = required.chain(preferred.map(|weighted| &weighted["podAffinityTerm"]));
        terms.any(|term| items(&term["namespaces"]).len() > 0 || term["namespaceSelector"].is_object())
    })
}
