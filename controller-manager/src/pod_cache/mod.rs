//! The form in which the controllers cache pods. Parts that are equal in several pods are stored once.
//!
//! Cached pods are incomplete, so controllers change pods only by patches.

mod decode;
mod shared;
mod spec;
mod status;
mod trim;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodIP, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use keelson_rules::selector::Labels;
use serde::{Serialize, Serializer};

use self::shared::{Table, hash};
pub use self::spec::{ClaimVolume, Spec};
pub use self::status::{Condition, ContainerSummary, Status};
pub use self::trim::{WithoutNodeFields, trim};

static STRING_MAPS: Table<Labels> = Table::new();
static OWNERS: Table<Vec<OwnerReference>> = Table::new();

/// A pod as the controllers see it.
#[derive(Clone, Debug)]
pub struct CachedPod {
    /// The metadata without labels, annotations and owner references, which `Metadata::metadata` therefore lacks too.
    pub identity: ObjectMeta,
    labels: Option<Arc<Labels>>,
    annotations: Option<Arc<Labels>>,
    owner_references: Option<Arc<Vec<OwnerReference>>>,
    /// Empty until the pod is bound.
    pub node_name: Box<str>,
    pub hostname: Option<String>,
    pub spec: Arc<Spec>,
    pub start_time: Option<Time>,
    pub ips: Box<[PodIP]>,
    pub conditions: Box<[Condition]>,
    pub status: Arc<Status>,
}

impl CachedPod {
    pub fn labels(&self) -> Option<&Labels> {
        self.labels.as_deref()
    }

    /// Only annotations with a `kubernetes.io` prefix are cached.
    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.annotations.as_ref()?.get(name).map(String::as_str)
    }

    pub fn owner_references(&self) -> &[OwnerReference] {
        self.owner_references.as_deref().map_or(&[], Vec::as_slice)
    }

    /// All cached fields as a `Pod`. This decodes the spec and status, so it is too slow for event handlers.
    pub fn to_pod(&self) -> Pod {
        let conditions: Vec<_> = self.conditions.iter().map(Condition::to_condition).collect();
        Pod {
            metadata: ObjectMeta {
                labels: self.labels.as_deref().cloned(),
                annotations: self.annotations.as_deref().cloned(),
                owner_references: self.owner_references.as_deref().cloned(),
                ..self.identity.clone()
            },
            spec: Some(PodSpec {
                node_name: (!self.node_name.is_empty()).then(|| self.node_name.to_string()),
                hostname: self.hostname.clone(),
                ..self.spec.decode()
            }),
            status: Some(PodStatus {
                start_time: self.start_time.clone(),
                pod_ips: (!self.ips.is_empty()).then(|| self.ips.to_vec()),
                conditions: (!conditions.is_empty()).then_some(conditions),
                ..self.status.decode()
            }),
        }
    }
}

impl From<Pod> for CachedPod {
    fn from(pod: Pod) -> Self {
        Self::new(pod, None)
    }
}

impl CachedPod {
    /// With a `known` spec, the pod's own needs only the node name, the host name and the containers' resources.
    fn new(mut pod: Pod, known: Option<Arc<Spec>>) -> Self {
        trim(&mut pod);
        let mut identity = pod.metadata;
        let (mut spec, mut status) = (pod.spec.unwrap_or_default(), pod.status.unwrap_or_default());
        let conditions = status.conditions.take().unwrap_or_default();
        Self {
            labels: identity.labels.take().map(share_map),
            annotations: identity.annotations.take().map(share_map),
            owner_references: identity.owner_references.take().map(share_owners),
            identity,
            node_name: spec.node_name.take().unwrap_or_default().into(),
            hostname: spec.hostname.take(),
            spec: known.unwrap_or_else(|| Spec::shared(spec)),
            start_time: status.start_time.take(),
            // Copying avoids the gaps that shrinking the decoder's larger vectors would leave in the heap.
            ips: status.pod_ips.take().unwrap_or_default().as_slice().into(),
            conditions: Condition::all(conditions),
            status: Status::shared(status),
        }
    }
}

fn share_map(map: Labels) -> Arc<Labels> {
    STRING_MAPS.share(hash(&map), map)
}

fn share_owners(owners: Vec<OwnerReference>) -> Arc<Vec<OwnerReference>> {
    let uids: Vec<_> = owners.iter().map(|owner| &owner.uid).collect();
    OWNERS.share(hash(uids), owners)
}

impl Serialize for CachedPod {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_pod().serialize(serializer)
    }
}

impl k8s_openapi::Resource for CachedPod {
    const API_VERSION: &'static str = Pod::API_VERSION;
    const GROUP: &'static str = Pod::GROUP;
    const KIND: &'static str = Pod::KIND;
    const VERSION: &'static str = Pod::VERSION;
    const URL_PATH_SEGMENT: &'static str = Pod::URL_PATH_SEGMENT;
    type Scope = k8s_openapi::NamespaceResourceScope;
}

impl k8s_openapi::Metadata for CachedPod {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.identity
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.identity
    }
}

#[cfg(test)]
mod tests;
