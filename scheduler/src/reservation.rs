//! The volumes and devices that a scheduling decision sets aside for a pod. `prebind` writes them.

use std::time::Duration;

use crate::devices::{Allocator, ClaimAllocation};
use crate::model::class::Requirements;
use crate::model::labels::Labels;
use crate::model::node::Node;
use crate::objects::Objects;
use crate::plugins::{dynamic_resources, volume_binding};
use crate::profile::Profile;
use crate::unbound_claims::{UnboundClaims, VolumeChoice};

/// What must be in place before the pod is bound.
#[derive(Debug)]
pub struct Reservation {
    pub node: Box<str>,
    pub node_labels: Labels,
    pub volumes: Vec<VolumeChoice>,
    pub devices: Vec<ClaimAllocation>,
    pub volume_timeout: Duration,
    pub device_timeout: Duration,
}

impl Reservation {
    /// `None` if the pod needs nothing.
    ///
    /// # Panics
    /// If the node has not passed the profile's filters.
    pub fn new(objects: &Objects, profile: &Profile, pod: &Requirements, node: &Node) -> Option<Self> {
        let (mut volumes, mut devices) = (Vec::new(), Vec::new());
        if !pod.volumes.is_empty() && profile.has_cluster_filter(volume_binding::ROW.name) {
            volumes = UnboundClaims::new(objects, pod)
                .choose(node)
                .expect("the node passed VolumeBinding");
        }
        if !pod.device_claims.is_empty() && profile.has_cluster_filter(dynamic_resources::ROW.name) {
            devices = Allocator::new(&objects.devices, pod)
                .and_then(|allocator| allocator.allocate(node))
                .expect("the node passed DynamicResources");
        }
        (!volumes.is_empty() || !devices.is_empty()).then(|| Self {
            node: node.name.clone(),
            node_labels: node.labels.clone(),
            volumes,
            devices,
            volume_timeout: profile.args.volume_bind_timeout,
            device_timeout: profile.args.device_binding_timeout,
        })
    }
}
