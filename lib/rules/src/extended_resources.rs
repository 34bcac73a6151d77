//! Extended resources that a DeviceClass provides in the place of a device plugin.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim};
use serde_json::Value;

use crate::field::Field;
use crate::json::str_of;

/// Is `true` on the claim that the scheduler creates for a pod's extended resources.
pub const CLAIM_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";
/// Every class provides the resource that has this prefix and the class's name.
pub const IMPLICIT_PREFIX: &str = "deviceclass.resource.kubernetes.io/";

/// Which class provides which resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtendedResources {
    /// By implicit and explicit resource name.
    classes: BTreeMap<String, String>,
    /// The explicit name of each class that has one.
    resources: BTreeMap<String, String>,
}

impl ExtendedResources {
    /// From all classes of the cluster.
    pub fn new<'a>(classes: impl IntoIterator<Item = &'a DeviceClass>) -> Self {
        Self::from_parts(classes.into_iter().map(|class| {
            let created = class.metadata.creation_timestamp.as_ref().map(|time| time.0);
            let name = class.metadata.name.as_deref().unwrap_or_default();
            let spec = class.spec.as_option();
            (
                created,
                name,
                spec.and_then(|spec| spec.extended_resource_name.as_deref()),
            )
        }))
    }

    /// Like [`Self::new`], from JSON.
    pub fn from_json<'a>(classes: impl IntoIterator<Item = &'a Value>) -> Self {
        Self::from_parts(classes.into_iter().map(|class| {
            let created = str_of(&class["metadata"]["creationTimestamp"]).parse().ok();
            let name = str_of(&class["metadata"]["name"]);
            (created, name, class["spec"]["extendedResourceName"].as_str())
        }))
    }

    /// If several classes name a resource, the newest provides it, and of those the first by name.
    fn from_parts<'a>(classes: impl Iterator<Item = (Option<Timestamp>, &'a str, Option<&'a str>)>) -> Self {
        let mut classes: Vec<_> = classes.collect();
        classes.sort_by_key(|(created, name, _)| (*created, Reverse(*name)));
        let mut all = Self::default();
        for (_, name, resource) in classes {
            all.classes
                .insert(format!("{IMPLICIT_PREFIX}{name}"), name.to_owned());
            if let Some(resource) = resource {
                all.classes.insert(resource.to_owned(), name.to_owned());
                all.resources.insert(name.to_owned(), resource.to_owned());
            }
        }
        all
    }

    /// The class that provides a resource.
    pub fn class_of(&self, resource: &str) -> Option<&str> {
        self.classes.get(resource).map(String::as_str)
    }

    /// The `extendedResourceName` of a class.
    pub fn resource_of(&self, class: &str) -> Option<&str> {
        self.resources.get(class).map(String::as_str)
    }
}

/// The uid of the pod for whose extended resources the claim was created.
pub fn pod_of(claim: &ResourceClaim) -> Option<&str> {
    let meta = &claim.metadata;
    meta.annotations
        .as_ref()?
        .get(CLAIM_ANNOTATION)
        .filter(|value| *value == "true")?;
    let mut owners = meta.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true) && owner.kind == "Pod")?;
    Some(&owner.uid)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn newest_class_provides_a_contested_resource() {
        let classes = [("old", 2020), ("b", 2021), ("a", 2021)].map(|(name, year)| {
            json!({
                "metadata": {"name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z")},
                "spec": {"extendedResourceName": "example.com/gpu"},
            })
        });
        let resources = ExtendedResources::from_json(&classes);
        assert_eq!(resources.class_of("example.com/gpu"), Some("a"));
        assert_eq!(
            resources.class_of("deviceclass.resource.kubernetes.io/old"),
            Some("old")
        );
        assert_eq!(
            resources.class_of("deviceclass.resource.kubernetes.io/none"),
            None
        );
    }
}
