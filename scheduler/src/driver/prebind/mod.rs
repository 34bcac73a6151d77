//! Writes a pod's reservation and waits until its volumes and devices are ready.
//!
//! Each object is read live and updated at that version, so a decision made on a stale cache fails and is retried.

mod devices;
mod volumes;

use k8s_openapi::api::core::v1 as api;
use kube::runtime::wait::{await_condition, conditions};
use kube::{Api, Client};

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

/// Returns once the pod no longer exists, and never if the watch fails: the wait for the reservation has a timeout.
pub(super) async fn pod_deleted(client: &Client, pod: &Pod) {
    let pods: Api<api::Pod> = Api::namespaced(client.clone(), &pod.class.namespace);
    if await_condition(pods, &pod.name, conditions::is_deleted(&pod.uid.0))
        .await
        .is_err()
    {
        std::future::pending().await
    }
}
