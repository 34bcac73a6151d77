//! `limitedResources`: what a namespace may consume only if one of its quotas covers it.

use std::sync::Arc;

use keelson_machinery::{GroupResource, Status};
use keelson_rules::quota;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::AdmissionAttributes;
use crate::section::{Error, require};
use crate::value::items;

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct LimitedResource {
    api_group: String,
    resource: String,
    match_contains: Vec<String>,
    match_scopes: Vec<Scope>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Scope {
    scope_name: String,
    operator: String,
    values: Vec<String>,
}

impl LimitedResource {
    pub fn validate(&self) -> Result<(), Error> {
        require(
            !self.resource.is_empty(),
            "limitedResources.resource",
            "is required",
        )?;
        let known = |scope: &Scope| {
            matches!(
                scope.operator.as_str(),
                "In" | "NotIn" | "Exists" | "DoesNotExist"
            )
        };
        require(
            self.match_scopes.iter().all(known),
            "matchScopes.operator",
            "must be In, NotIn, Exists or DoesNotExist",
        )
    }

    /// Only what the write adds is checked, so existing objects can still be updated and finalized.
    pub fn require_quota(
        &self,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        quotas: &[Arc<Value>],
    ) -> Result<(), Status> {
        if !a.is_any(&self.api_group, &self.resource) {
            return Ok(());
        }
        let resource = a.group_resource();
        let before = a.old.map(|old| quota::usage(&resource, old)).unwrap_or_default();
        let mut usage = quota::usage(&resource, object);
        usage.retain(|name, amount| {
            let covers = |quota: &Arc<Value>| {
                !quota["status"]["hard"][name].is_null() && quota::in_scopes(&resource, quota, object)
            };
            *amount > before.get(name).copied().unwrap_or_default()
                && self.match_contains.iter().any(|part| name.contains(part))
                && !quotas.iter().any(covers)
        });
        if !usage.is_empty() {
            let names: Vec<String> = usage.into_keys().collect();
            return Err(a.forbidden(
                object,
                &format!("insufficient quota to consume: {}", names.join(",")),
            ));
        }
        let uncovered = self.match_scopes.iter().filter(|scope| {
            let is_in = |object: &Value| selects(&json!(scope), &resource, object);
            is_in(object)
                && !a.old.is_some_and(is_in)
                && !quotas
                    .iter()
                    .any(|quota| scope.is_covered_by(quota, &resource, object))
        });
        let shown: Vec<String> = uncovered
            .map(|scope| {
                format!(
                    "{{{} {} [{}]}}",
                    scope.scope_name,
                    scope.operator,
                    scope.values.join(" ")
                )
            })
            .collect();
        match shown.is_empty() {
            true => Ok(()),
            false => Err(a.forbidden(
                object,
                &format!("insufficient quota to match these scopes: [{}]", shown.join(" ")),
            )),
        }
    }
}

impl Scope {
    fn is_covered_by(&self, quota: &Value, resource: &GroupResource, object: &Value) -> bool {
        let plain =
            items(&quota["spec"]["scopes"]).map(|name| json!({"scopeName": name, "operator": "Exists"}));
        let mut expressions =
            plain.chain(items(&quota["spec"]["scopeSelector"]["matchExpressions"]).cloned());
        expressions.any(|expression| {
            expression["scopeName"] == self.scope_name && selects(&expression, resource, object)
        })
    }
}

fn selects(expression: &Value, resource: &GroupResource, object: &Value) -> bool {
    quota::in_scopes(
        resource,
        &json!({"spec": {"scopeSelector": {"matchExpressions": [expression]}}}),
        object,
    )
}
