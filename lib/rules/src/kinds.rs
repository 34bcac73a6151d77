//! Types for the kinds that are stable in the served Kubernetes version, but not in 1.36's types.
//!
//! Both builds use them. Specs and statuses are `k8s-openapi`'s beta types, whose JSON is the same.

use k8s_openapi::api::{certificates, resource, storagemigration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope, Resource};
use serde::{Deserialize, Serialize};

pub use certificates::v1beta1::{
    ClusterTrustBundleSpec, PodCertificateRequestSpec, PodCertificateRequestStatus,
};
pub use resource::v1beta2::{DeviceTaintRuleSpec, DeviceTaintRuleStatus, DeviceTaintSelector};
pub use storagemigration::v1beta1::{StorageVersionMigrationSpec, StorageVersionMigrationStatus};

macro_rules! kind {
    ($name:ident, $group:literal, $plural:literal, $scope:ty, $spec:ty $(, $status:ty)?) => {
        #[doc = concat!("`", stringify!($name), "` of `", $group, "/v1`. Its `Default` is the way to build one.")]
        #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
        #[serde(default)]
        #[non_exhaustive]
        pub struct $name {
            pub metadata: ObjectMeta,
            pub spec: $spec,
            $(pub status: Option<$status>,)?
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap;
                let mut object = serializer.serialize_map(None)?;
                object.serialize_entry("apiVersion", Self::API_VERSION)?;
                object.serialize_entry("kind", Self::KIND)?;
                object.serialize_entry("metadata", &self.metadata)?;
                object.serialize_entry("spec", &self.spec)?;
                $(if let Some(status) = &self.status {
                    object.serialize_entry::<_, $status>("status", status)?;
                })?
                object.end()
            }
        }

        impl Resource for $name {
            const API_VERSION: &'static str = concat!($group, "/v1");
            const GROUP: &'static str = $group;
            const KIND: &'static str = stringify!($name);
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = $scope;
        }

        impl k8s_openapi::Metadata for $name {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

kind!(
    ClusterTrustBundle,
    "certificates.k8s.io",
    "clustertrustbundles",
    ClusterResourceScope,
    ClusterTrustBundleSpec
);
kind!(
    PodCertificateRequest,
    "certificates.k8s.io",
    "podcertificaterequests",
    NamespaceResourceScope,
    PodCertificateRequestSpec,
    PodCertificateRequestStatus
);
kind!(
    DeviceTaintRule,
    "resource.k8s.io",
    "devicetaintrules",
    ClusterResourceScope,
    DeviceTaintRuleSpec,
    DeviceTaintRuleStatus
);
kind!(
    StorageVersionMigration,
    "storagemigration.k8s.io",
    "storageversionmigrations",
    ClusterResourceScope,
    StorageVersionMigrationSpec,
    StorageVersionMigrationStatus
);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn round_trips_with_the_stable_api_version() {
        let object = json!({
            "apiVersion": "storagemigration.k8s.io/v1", "kind": "StorageVersionMigration", "metadata": {"name": "m"},
            "spec": {"resource": {"group": "", "resource": "secrets"}}, "status": {"resourceVersion": "7"},
        });
        let migration: StorageVersionMigration = serde_json::from_value(object.clone()).unwrap();
        assert_eq!(serde_json::to_value(migration).unwrap(), object);
    }
}
