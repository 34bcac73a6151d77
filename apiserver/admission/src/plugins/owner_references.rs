//! OwnerReferencesPermissionEnforcement (off by default): changing an object's owners needs permission to delete it,
//! and `blockOwnerDeletion` needs permission to update the owner's finalizers.

use std::collections::HashSet;

use keelson_auth::{Attributes, Decision};
use keelson_machinery::{GroupResource, GroupVersion, ObjectReader, Status, meta};
use keelson_schema::resources;
use serde_json::Value;

use crate::value::{items, str_of};
use crate::{Admission, AdmissionAttributes, Operation};

/// Maps an owner's `apiVersion` and `kind` to its group and plural. CRDs are searched for a kind it does not know.
pub type ResourceOf = dyn Fn(&str, &str) -> Option<(String, String)> + Send + Sync;

pub struct OwnerReferencesPermissionEnforcement {
    pub resource_of: std::sync::Arc<ResourceOf>,
}

impl Admission for OwnerReferencesPermissionEnforcement {
    fn name(&self) -> &'static str {
        "OwnerReferencesPermissionEnforcement"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update)
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let old = a.old.map_or(&[][..], meta::owner_references);
        let new = meta::owner_references(object);
        if old == new {
            return Ok(());
        }
        let own = Attributes {
            user: a.user.clone(),
            verb: "delete".into(),
            namespace: a.namespace.to_owned(),
            group: a.resource.group.clone(),
            version: a.resource.version.clone(),
            resource: a.resource.resource.clone(),
            subresource: a.subresource.to_owned().into(),
            name: a.name.to_owned(),
            is_resource: true,
            ..Attributes::default()
        };
        let allowed = |request: &Attributes| a.authorizer.authorize(request).0 == Decision::Allow;
        if a.operation == Operation::Update && !allowed(&own) {
            return Err(a.forbidden(object, "cannot set an ownerRef on a resource you can't delete"));
        }
        let any_owner = Attributes {
            user: a.user.clone(),
            verb: "update".into(),
            group: "*".into(),
            version: "*".into(),
            resource: "*".into(),
            subresource: "finalizers".into(),
            is_resource: true,
            ..Attributes::default()
        };
        let blocks = |reference: &Value| reference["blockOwnerDeletion"] == true;
        let blocking: HashSet<&Value> = old
            .iter()
            .filter(|before| blocks(before))
            .map(|before| &before["uid"])
            .collect();
        let newly_blocking = |reference: &&Value| blocks(reference) && !blocking.contains(&reference["uid"]);
        let mut added = new.iter().filter(newly_blocking).peekable();
        if added.peek().is_none() || allowed(&any_owner) {
            return Ok(());
        }
        for reference in added {
            let (api_version, kind) = (str_of(&reference["apiVersion"]), str_of(&reference["kind"]));
            let Some((resource, namespaced)) = self.owner_resource(api_version, kind, reader) else {
                let why = format!(
                    "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion \
                     {api_version} Kind {kind}"
                );
                return Err(a.forbidden(object, &why));
            };
            let owner = Attributes {
                namespace: if namespaced { a.namespace } else { "" }.to_owned(),
                group: resource.group,
                resource: resource.resource,
                name: str_of(&reference["name"]).to_owned(),
                ..any_owner.clone()
            };
            if !allowed(&owner) {
                let why = "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set \
                           finalizers on";
                return Err(a.forbidden(object, why));
            }
        }
        Ok(())
    }
}

impl OwnerReferencesPermissionEnforcement {
    /// The owner's resource, and whether it is namespaced.
    fn owner_resource(
        &self,
        api_version: &str,
        kind: &str,
        reader: &dyn ObjectReader,
    ) -> Option<(GroupResource, bool)> {
        let GroupVersion { group, version } = GroupVersion::parse(api_version)?;
        if let Some((group, resource)) = (self.resource_of)(api_version, kind) {
            let namespaced = resources::find(&group, &version, &resource).is_none_or(|info| info.namespaced);
            return Some((
                GroupResource {
                    group: group.into(),
                    resource: resource.into(),
                },
                namespaced,
            ));
        }
        let definitions = reader.crd_outlines();
        let spec = &definitions.iter().find(|crd| {
            crd["spec"]["group"] == *group
                && crd["status"]["acceptedNames"]["kind"] == kind
                && items(&crd["spec"]["versions"]).any(|served| served["name"] == *version)
        })?["spec"];
        let resource = str_of(&spec["names"]["plural"]).to_owned().into();
        Some((GroupResource { group, resource }, spec["scope"] == "Namespaced"))
    }
}

#[cfg(test)]
mod tests {
    use keelson_auth::Authorizer;
    use serde_json::json;

    use super::*;
    use crate::testing::{Case, reader};

    /// May set finalizers on databases in `dev`.
    struct Operator;

    impl Authorizer for Operator {
        fn authorize(&self, request: &Attributes) -> (Decision, String) {
            let allowed = request.combined_resource() == "databases/finalizers" && request.namespace == "dev";
            (
                if allowed {
                    Decision::Allow
                } else {
                    Decision::NoOpinion
                },
                String::new(),
            )
        }
    }

    #[test]
    fn custom_resource_owners_are_authorized_in_their_scope() {
        let plugin = OwnerReferencesPermissionEnforcement {
            resource_of: crate::Config::default().resource_of,
        };
        let owner = json!({"apiVersion": "example.com/v1", "kind": "Database", "name": "d",
            "blockOwnerDeletion": true});
        let case = Case::pod(
            Operation::Create,
            json!({"metadata": {"ownerReferences": [owner]}}),
        );
        let attributes = AdmissionAttributes {
            authorizer: &Operator,
            ..case.attributes()
        };
        for (scope, allowed) in [("Namespaced", true), ("Cluster", false)] {
            let kind = GroupResource::new("apiextensions.k8s.io", "customresourcedefinitions").to_string();
            let crd = json!({"kind": kind, "metadata": {"name": "databases.example.com"},
                "spec": {"group": "example.com", "scope": scope, "names": {"plural": "databases"},
                    "versions": [{"name": "v1"}]},
                "status": {"acceptedNames": {"kind": "Database"}}});
            assert_eq!(
                plugin
                    .validate(&attributes, &case.object, &reader(&[crd]))
                    .is_ok(),
                allowed
            );
        }
    }

    /// May delete pods, and nothing on their subresources.
    struct Deleter;

    impl Authorizer for Deleter {
        fn authorize(&self, request: &Attributes) -> (Decision, String) {
            match request.verb == "delete" && request.subresource.is_empty() {
                true => (Decision::Allow, String::new()),
                false => (Decision::NoOpinion, String::new()),
            }
        }
    }

    #[test]
    fn editing_a_blocking_reference_needs_only_delete_on_the_written_path() {
        let plugin = OwnerReferencesPermissionEnforcement {
            resource_of: crate::Config::default().resource_of,
        };
        let owned = |controller: bool| {
            json!({"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "n1",
                "uid": "1", "blockOwnerDeletion": true, "controller": controller}]}})
        };
        for (subresource, allowed) in [("", true), ("resize", false)] {
            let mut case = Case::pod(Operation::Update, owned(true));
            (case.subresource, case.old) = (subresource, Some(owned(false)));
            let attributes = AdmissionAttributes {
                authorizer: &Deleter,
                ..case.attributes()
            };
            assert_eq!(
                plugin.validate(&attributes, &case.object, &reader(&[])).is_ok(),
                allowed
            );
        }
    }
}
