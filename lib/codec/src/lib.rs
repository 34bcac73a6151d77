//! The JSON decoders and encoders of the API's kinds, compiled once for all programs.
//!
//! k8s-openapi's code is generic, so each crate that decodes a Pod would compile its own copy. But rustc reuses an
//! instance of a generic function that a dependency already has: always if the function is `#[inline(never)]`, and
//! otherwise at the optimization levels 0, 1 and `s`. This crate holds the instances for [`KINDS`]. They also serve
//! kube's requests and direct calls of serde_json. Any other type still works, and is compiled where it is used.
//!
//! Keep this crate free of other code and dependencies: a change here recompiles every client.
#![warn(missing_docs)]

use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Deserializer, Error, Value};

/// Decodes the first JSON value of `text`, and advances `text` past it. After an error, `text` is unchanged.
#[inline(never)]
pub fn decode_next<T: DeserializeOwned>(text: &mut &str) -> Result<T, Error> {
    let mut values = Deserializer::from_str(text).into_iter();
    let value = values.next().ok_or_else(|| Error::custom("expected a value"))??;
    *text = &text[values.byte_offset()..];
    Ok(value)
}

/// The JSON text of a value.
#[inline(never)]
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value)
}

/// Decodes an object and encodes it again.
pub type RoundTrip = fn(&str) -> Result<Value, Error>;

/// Calls each function whose instance the other crates reuse.
fn round_trip<K: DeserializeOwned + Serialize>(mut text: &str) -> Result<Value, Error> {
    let encoded = encode(&decode_next::<K>(&mut text)?)?;
    let value = serde_json::to_value(&serde_json::from_str::<K>(&String::from_utf8_lossy(&encoded))?)?;
    // Tests write their objects with `json!`.
    #[cfg(debug_assertions)]
    serde_json::from_value::<K>(value.clone())?;
    Ok(value)
}

macro_rules! kinds {
    ($($group:ident::$version:ident: $($kind:ident),+;)+) => {
        &[$($((stringify!($kind), round_trip::<k8s_openapi::api::$group::$version::$kind>),)+)+]
    };
}

/// The kinds that Keelson's programs read, by name.
pub static KINDS: &[(&str, RoundTrip)] = kinds! {
    admissionregistration::v1: ValidatingAdmissionPolicy;
    apps::v1: ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet;
    authentication::v1: TokenRequest, TokenReview;
    authorization::v1: SubjectAccessReview;
    autoscaling::v1: Scale;
    autoscaling::v2: HorizontalPodAutoscaler;
    batch::v1: CronJob, Job;
    certificates::v1: CertificateSigningRequest;
    coordination::v1: Lease;
    core::v1: ConfigMap, Endpoints, Event, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod,
        ReplicationController, ResourceQuota, Secret, Service, ServiceAccount;
    discovery::v1: EndpointSlice;
    events::v1: Event;
    networking::v1: IPAddress, Ingress, IngressClass, NetworkPolicy, ServiceCIDR;
    node::v1: RuntimeClass;
    policy::v1: PodDisruptionBudget;
    rbac::v1: ClusterRole, ClusterRoleBinding, RoleBinding;
    resource::v1: DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice;
    storage::v1: CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment,
        VolumeAttributesClass;
};
