//! Writes a pod's reservation and waits until its volumes and devices are ready.
//!
//! Each object is read live and updated at that version, so a decision made on a stale cache fails and is retried.

mod devices;
mod volumes;

use kube::Client;

use crate::cache::reservation::Reservation;
use crate::model::pod::Pod;

/// Why a reservation could not be fulfilled.
#[derive(Debug, thiserror::Error)]
pub enum PrebindError {
    #[error("{0} {1:?} changed after the node was chosen")]
    Changed(&'static str, String),
    #[error("provisioning failed for PVC {0:?}")]
    ProvisioningFailed(String),
    #[error("the volume of PVC {0:?} is not reachable from the node")]
    Unreachable(String),
    #[error("timed out waiting for volumes to be bound")]
    VolumeTimeout,
    #[error("the devices of ResourceClaim {0:?} did not become ready")]
    DevicesNotReady(String),
    #[error(transparent)]
    Watch(#[from] kube::runtime::wait::Error),
    #[error(transparent)]
    Api(#[from] kube::Error),
}

/// Returns when the pod may be bound.
pub async fn run(client: &Client, pod: &Pod, reservation: &Reservation) -> Result<(), PrebindError> {
    volumes::bind(client, &pod.class.namespace, reservation).await?;
    devices::reserve(client, pod, reservation).await
}
