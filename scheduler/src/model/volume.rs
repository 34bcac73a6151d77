//! The parts of claims, volumes and storage classes that scheduling reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{self as api, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver, CSIStorageCapacity, StorageClass};
use keelson_rules::quantity::Quantity;
use keelson_rules::{selector, volumes};

use super::labels::{Labels, NodeTerm, Selector};

/// A volume that can decide where a pod runs; all others are left out.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Volume {
    /// A PersistentVolumeClaim of the pod's namespace. `ephemeral` ones are created with the pod.
    Claim { name: Box<str>, ephemeral: bool },
    /// A disk that only one node may write: kind and identity, and whether this use is read-only.
    Disk { id: Box<str>, read_only: bool },
}

impl Volume {
    /// From the API's form, for a pod of this name.
    pub fn new(volume: &api::Volume, pod_name: &str) -> Option<Self> {
        if let Some(claim) = &volume.persistent_volume_claim {
            return Some(Self::Claim {
                name: claim.claim_name.as_str().into(),
                ephemeral: false,
            });
        }
        if volume.ephemeral.is_some() {
            return Some(Self::Claim {
                name: format!("{pod_name}-{}", volume.name).into(),
                ephemeral: true,
            });
        }
        if let Some(disk) = &volume.gce_persistent_disk {
            let id = format!("gce/{}", disk.pd_name).into();
            return Some(Self::Disk {
                id,
                read_only: disk.read_only.unwrap_or(false),
            });
        }
        if let Some(disk) = &volume.aws_elastic_block_store {
            // EBS cannot be attached twice, even for reading.
            return Some(Self::Disk {
                id: format!("aws/{}", disk.volume_id).into(),
                read_only: false,
            });
        }
        if let Some(iscsi) = &volume.iscsi {
            let id = format!("iscsi/{}", iscsi.iqn).into();
            return Some(Self::Disk {
                id,
                read_only: iscsi.read_only.unwrap_or(false),
            });
        }
        let rbd = volume.rbd.as_ref()?;
        let pool = rbd.pool.as_deref().unwrap_or("rbd");
        let id = format!("rbd/{:?}", (&rbd.monitors, pool, &rbd.image)).into();
        Some(Self::Disk {
            id,
            read_only: rbd.read_only.unwrap_or(false),
        })
    }
}

/// A PersistentVolumeClaim.
#[derive(Clone, Debug, PartialEq)]
pub struct Claim {
    /// Only one pod at a time may use it (`ReadWriteOncePod`).
    pub exclusive: bool,
    pub volume_name: Option<Box<str>>,
    /// Bound by the volume controller, so that the volume may be relied on.
    pub bound: bool,
    pub storage_class: Option<Box<str>>,
    pub deleting: bool,
    pub lost: bool,
    /// The whole object, kept while it names no volume.
    pub unbound: Option<Arc<PersistentVolumeClaim>>,
}

impl Claim {
    /// From the API's form.
    pub fn new(claim: &PersistentVolumeClaim) -> Self {
        let spec = claim.spec.as_ref();
        let modes = spec.and_then(|s| s.access_modes.as_deref()).unwrap_or_default();
        let volume = spec
            .and_then(|s| s.volume_name.as_deref())
            .filter(|v| !v.is_empty());
        let bound_by_controller = claim
            .metadata
            .annotations
            .as_ref()
            .is_some_and(|a| a.contains_key(volumes::BIND_COMPLETED));
        Self {
            exclusive: modes.iter().any(|m| m == "ReadWriteOncePod"),
            volume_name: volume.map(Into::into),
            bound: volume.is_some() && bound_by_controller,
            storage_class: Some(volumes::claim_class(claim))
                .filter(|name| !name.is_empty())
                .map(Into::into),
            unbound: volume.is_none().then(|| Arc::new(claim.clone())),
            deleting: claim.metadata.deletion_timestamp.is_some(),
            lost: claim.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Lost"),
        }
    }
}

/// A PersistentVolume.
#[derive(Clone, Debug, PartialEq)]
pub struct BoundVolume {
    /// The nodes that can reach it; `None` is all of them.
    pub node_terms: Option<Box<[NodeTerm]>>,
    /// Its CSI driver, and what that knows it by.
    pub csi: Option<(Box<str>, Box<str>)>,
    pub labels: Labels,
    /// The whole object, kept while it is not bound.
    pub unbound: Option<Arc<PersistentVolume>>,
}

impl BoundVolume {
    /// From the API's form.
    pub fn new(volume: &PersistentVolume) -> Self {
        let affinity = volume.spec.as_ref().and_then(|s| s.node_affinity.as_ref());
        let required = affinity.and_then(|a| a.required.as_ref());
        let csi = volume.spec.as_ref().and_then(|s| s.csi.as_ref());
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        Self {
            labels: Labels::new(volume.metadata.labels.as_ref()),
            unbound: (phase != Some("Bound")).then(|| Arc::new(volume.clone())),
            csi: csi.map(|csi| (csi.driver.as_str().into(), csi.volume_handle.as_str().into())),
            node_terms: required.map(|r| r.node_selector_terms.iter().map(NodeTerm::new).collect()),
        }
    }

    /// Whether a node satisfies the volume's node affinity.
    pub fn is_reachable(&self, node: &str, labels: &Labels) -> bool {
        self.node_terms
            .as_ref()
            .is_none_or(|terms| terms.iter().any(|term| term.matches(node, labels)))
    }
}

/// A StorageClass: whether its volumes wait for a pod's node to be chosen.
#[derive(Clone, Debug, PartialEq)]
pub struct Class {
    pub wait_for_consumer: bool,
    /// A provisioner makes volumes (anything but `kubernetes.io/no-provisioner`).
    pub provisions: bool,
    pub provisioner: Box<str>,
    allowed_topologies: Vec<api::TopologySelectorTerm>,
}

impl Class {
    /// From the API's form.
    pub fn new(class: &StorageClass) -> Self {
        Self {
            wait_for_consumer: class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"),
            provisions: class.provisioner != "kubernetes.io/no-provisioner",
            provisioner: class.provisioner.as_str().into(),
            allowed_topologies: class.allowed_topologies.clone().unwrap_or_default(),
        }
    }

    /// Whether `allowedTopologies` permits provisioning for a node with these labels.
    pub fn allows(&self, labels: &Labels) -> bool {
        let mut terms = self
            .allowed_topologies
            .iter()
            .filter_map(|term| term.match_label_expressions.as_ref());
        self.allowed_topologies.is_empty()
            || terms.any(|term| {
                term.iter()
                    .all(|r| selector::holds("In", &r.values, labels.get(&r.key)))
            })
    }
}

/// A CSIStorageCapacity.
#[derive(Clone, Debug, PartialEq)]
pub struct Capacity {
    pub class: Box<str>,
    pub nodes: Selector,
    pub largest_volume: Option<Quantity>,
}

impl Capacity {
    /// From the API's form.
    pub fn new(object: &CSIStorageCapacity) -> Self {
        let largest = object.maximum_volume_size.as_ref().or(object.capacity.as_ref());
        Self {
            class: object.storage_class_name.as_str().into(),
            nodes: Selector::new(object.node_topology.as_ref()),
            largest_volume: largest.map(|size| Quantity::parse_or_zero(&size.0)),
        }
    }
}

/// How many volumes each CSI driver can have on a node; one that does not say has `usize::MAX` or is left out.
pub type VolumeLimits = BTreeMap<Box<str>, usize>;

/// The limit of a driver that has none.
pub(crate) const UNLIMITED: usize = usize::MAX;

/// Like [`volume_limits`], with an entry for each installed driver.
pub(crate) fn installed_drivers(node: &CSINode) -> VolumeLimits {
    let all = node.spec.drivers.iter();
    let unlimited = all.map(|driver| (driver.name.as_str().into(), UNLIMITED));
    let mut drivers: VolumeLimits = unlimited.collect();
    drivers.extend(volume_limits(node));
    drivers
}

/// The limits of the drivers that have one.
pub fn volume_limits(node: &CSINode) -> VolumeLimits {
    let limit = |driver: &CSINodeDriver| {
        let most = driver.allocatable.as_ref()?.count?;
        Some((driver.name.as_str().into(), usize::try_from(most).ok()?))
    };
    node.spec.drivers.iter().filter_map(limit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rbd_pool_and_image_stay_apart() {
        let [one, two] = [("a/b", "c"), ("a", "b/c")].map(|(pool, image)| {
            let volume = serde_json::json!({"rbd": {"monitors": ["m"], "pool": pool, "image": image}});
            Volume::new(&serde_json::from_value(volume).unwrap(), "pod")
        });
        assert_ne!(one, two);
    }
}
