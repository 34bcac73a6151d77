//! Writes a pod's reservation and waits until its volumes and devices are ready.
//!
//! Each object is read live and updated at that version, so a decision made on a stale cache fails and is retried.

mod devices;
pub(super) mod extended;
mod volumes;
pub(super) mod waits;

use std::convert::Infallible;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::resource::v1::ResourceClaim;
use keelson_client::changes::{changes, namespaced_key};
use kube::runtime::watcher;
use kube::{Api, Client};
use tokio::sync::Semaphore;

use self::waits::{Signals, Waiter};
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

/// Returns when the pod may be bound. For callers outside the scheduling loop: it starts its own watches.
pub async fn run(client: &Client, pod: &Pod, reservation: &Reservation) -> Result<(), PrebindError> {
    let mut waiter = Waiter::new(Arc::new(Semaphore::new(1)));
    let (signals, namespace) = (waiter.signals.clone(), &pod.class.namespace);
    let volumes =
        signal_changes::<PersistentVolumeClaim>(Api::namespaced(client.clone(), namespace), &signals);
    let devices = signal_changes::<ResourceClaim>(Api::namespaced(client.clone(), namespace), &signals);
    let chosen = signal_changes::<PersistentVolume>(Api::all(client.clone()), &signals);
    let has_chosen = reservation.volumes.iter().any(|choice| choice.volume.is_some());
    tokio::select! {
        result = prepare(client, pod, reservation, &mut waiter) => result,
        never = volumes, if !reservation.volumes.is_empty() => match never {},
        never = chosen, if has_chosen => match never {},
        never = devices, if !reservation.devices.is_empty() => match never {},
    }
}

/// Returns when the pod may be bound.
pub(super) async fn prepare(
    client: &Client,
    pod: &Pod,
    reservation: &Reservation,
    waiter: &mut Waiter,
) -> Result<(), PrebindError> {
    volumes::bind(client, &pod.class.namespace, reservation, waiter).await?;
    devices::reserve(client, pod, reservation, waiter).await
}

async fn signal_changes<K: keelson_client::Object>(api: Api<K>, signals: &Signals) -> Infallible {
    let mut changes = changes(api, watcher::Config::default(), namespaced_key);
    while changes.next().await.is_some() {
        signals.claim_changed.notify_one();
    }
    // The reservation's timeout ends the wait.
    std::future::pending().await
}
