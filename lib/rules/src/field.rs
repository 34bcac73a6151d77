//! Access to the fields that are an `Option` in the types of only one of Kubernetes 1.36 and 1.37.
//!
//! The workspace compiles with both; see "Kubernetes types" in CONTRIBUTING.md.

use k8s_openapi::api::apps::v1::{DaemonSetSpec, DeploymentSpec, ReplicaSetSpec, StatefulSetSpec};
use k8s_openapi::api::resource::v1::{DeviceClassSpec, ResourceClaimSpec, ResourceClaimTemplateSpec};
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;

/// A field whose type is `T` or `Option<T>`. A plain `T` that the JSON lacks is decoded as its default.
pub trait Field<T> {
    /// The field with this value.
    fn of(value: T) -> Self;
    /// The value. Only an `Option` can lack one.
    fn as_option(&self) -> Option<&T>;
    /// The value, which is first set to its default if there is none.
    fn or_default_mut(&mut self) -> &mut T;
}

impl<T: Default> Field<T> for Option<T> {
    fn of(value: T) -> Self {
        Some(value)
    }

    fn as_option(&self) -> Option<&T> {
        self.as_ref()
    }

    fn or_default_mut(&mut self) -> &mut T {
        self.get_or_insert_default()
    }
}

macro_rules! required {
    ($($value:ty),+) => {$(
        impl Field<$value> for $value {
            fn of(value: Self) -> Self {
                value
            }

            fn as_option(&self) -> Option<&Self> {
                Some(self)
            }

            fn or_default_mut(&mut self) -> &mut Self {
                self
            }
        }
    )+};
}

required!(DaemonSetSpec, DeploymentSpec, ReplicaSetSpec, StatefulSetSpec);
required!(DeviceClassSpec, ResourceClaimSpec, ResourceClaimTemplateSpec);
// A ControllerRevision's `data` and `revision`, and the `type` and `status` of the workloads' conditions.
required!(RawExtension, i64, String);
