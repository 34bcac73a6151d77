//! The volumes and devices that a scheduling decision sets aside for a pod. `prebind` writes them.

use std::time::Duration;

use crate::cache::devices::ClaimAllocation;
use crate::cache::unbound_claims::VolumeChoice;
use crate::model::labels::Labels;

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
