//! ResourceQuota: charges a write to the quotas of its namespace, or rejects it.
//!
//! The plugin returns each quota's new `status.used`, which the server writes with a resourceVersion precondition. The
//! quota controller corrects the usage after deletions and failed requests.

mod limited;
#[cfg(test)]
mod tests;

use keelson_machinery::{GroupResource, ObjectReader, Status};
use keelson_rules::extended_resources::ExtendedResources;
use keelson_rules::quota;
use keelson_rules::resources::ResourceList;
use serde::Deserialize;
use serde_json::Value;

use crate::section::{API_VERSION, Error, Format, versioned};
use crate::{Admission, AdmissionAttributes, Effect, Operation};
use limited::LimitedResource;

const QUOTAS: GroupResource = GroupResource::new("", "resourcequotas");
const PODS: GroupResource = GroupResource::new("", "pods");
const CLAIMS: GroupResource = GroupResource::new("resource.k8s.io", "resourceclaims");
const CLASSES: GroupResource = GroupResource::new("resource.k8s.io", "deviceclasses");
const FORMATS: &[Format] = &[
    (API_VERSION, "ResourceQuotaConfiguration"),
    ("resourcequota.admission.k8s.io/v1beta1", "Configuration"),
    ("resourcequota.admission.k8s.io/v1alpha1", "Configuration"),
];

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ResourceQuota {
    limited_resources: Vec<LimitedResource>,
}

/// The plugin without configuration.
#[expect(
    non_upper_case_globals,
    reason = "used like the plugins that are unit structs"
)]
pub const ResourceQuota: ResourceQuota = ResourceQuota {
    limited_resources: Vec::new(),
};

impl ResourceQuota {
    pub(crate) fn from_section(section: Value) -> Result<Self, Error> {
        let plugin: Self = versioned(section, FORMATS)?;
        plugin
            .limited_resources
            .iter()
            .try_for_each(LimitedResource::validate)?;
        Ok(plugin)
    }
}

impl Admission for ResourceQuota {
    fn name(&self) -> &'static str {
        "ResourceQuota"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        match a.operation {
            _ if a.namespace.is_empty() || a.is_any("", "namespaces") => false,
            Operation::Create => a.subresource.is_empty(),
            Operation::Update => quota::handles_update(&a.group_resource(), a.subresource),
            Operation::Delete | Operation::Connect => false,
        }
    }

    fn effects(
        &self,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<Vec<Effect>, Status> {
        let (quotas, resource) = (reader.list(&QUOTAS, Some(a.namespace)), a.group_resource());
        for limited in &self.limited_resources {
            limited.require_quota(a, object, &quotas)?;
        }
        let extended = match resource == CLAIMS && a.old.is_none() && !quotas.is_empty() {
            true => extended_usage(object, a.namespace, reader),
            false => ResourceList::new(),
        };
        let mut effects = Vec::new();
        for quota in &quotas {
            let charged = match a.subresource {
                "status" => quota::charge_status(&resource, quota, object, a.old),
                _ => quota::charge_with(&resource, quota, object, a.old, &extended),
            };
            let charged = charged.map_err(|error| a.forbidden(object, &error.to_string()))?;
            effects.extend(charged.filter(|_| !a.dry_run).map(|object| Effect::UpdateStatus {
                resource: QUOTAS,
                object,
            }));
        }
        Ok(effects)
    }
}

/// The extended resources that a new claim uses through its device classes.
fn extended_usage(claim: &Value, namespace: &str, reader: &dyn ObjectReader) -> ResourceList {
    let classes = reader.list(&CLASSES, None);
    let classes = ExtendedResources::from_json(classes.iter().map(|class| &**class));
    let pod = quota::extended_claim_pod(claim).and_then(|(name, _)| reader.get(&PODS, Some(namespace), name));
    let claims = match pod {
        Some(_) => reader.list(&CLAIMS, Some(namespace)),
        None => Vec::new(),
    };
    quota::extended_usage(
        claim,
        &classes,
        pod.as_deref(),
        claims.iter().map(|claim| &**claim),
    )
}
