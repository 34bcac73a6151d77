//! Reserves the volumes and devices of a pod on the chosen node.

use super::plugins::{dynamic_resources, volume_binding};
use super::profile::Profile;
use crate::cache::devices::Allocator;
use crate::cache::objects::Objects;
use crate::cache::reservation::Reservation;
use crate::cache::unbound_claims::UnboundClaims;
use crate::model::class::Requirements;
use crate::model::node::Node;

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
        if objects.devices.are_needed_by(pod) && profile.has_cluster_filter(dynamic_resources::ROW.name) {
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
