//! Starts the binding or provisioning of a pod's claims, and waits for the volume controller to complete it.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use keelson_client::path_segment;
use keelson_rules::volumes::{self, BOUND_BY_CONTROLLER, SELECTED_NODE};
use kube::{Client, ResourceExt};

use super::PrebindError;
use super::waits::Waiter;
use crate::cache::reservation::Reservation;
use crate::cache::unbound_claims::VolumeChoice;
use crate::model::volume::{BoundVolume, Claim};
use crate::requests::Objects;

pub(super) async fn bind(
    client: &Client,
    namespace: &str,
    reservation: &Reservation,
    waiter: &mut Waiter,
) -> Result<(), PrebindError> {
    let (claims, volumes) = (Objects::new(client, Some(namespace)), Objects::new(client, None));
    for choice in &reservation.volumes {
        match &choice.volume {
            Some(name) => reserve_volume(&volumes, name, &choice.claim).await?,
            None => select_node(&claims, &choice.claim.name_any(), &reservation.node).await?,
        }
    }
    let all_bound = async {
        for choice in &reservation.volumes {
            let name = bound_volume(&claims, choice, waiter).await?;
            let volume = volumes.get(&path_segment(&name)).await?;
            if !BoundVolume::new(&volume).is_reachable(&reservation.node, &reservation.node_labels) {
                return Err(PrebindError::Unreachable(choice.claim.name_any()));
            }
        }
        Ok(())
    };
    tokio::time::timeout(reservation.volume_timeout, all_bound)
        .await
        .map_err(|_| PrebindError::VolumeTimeout)?
}

async fn reserve_volume(
    api: &Objects<PersistentVolume>,
    name: &str,
    claim: &PersistentVolumeClaim,
) -> Result<(), PrebindError> {
    let mut volume = api.get(name).await?;
    if volumes::names(&volume, claim) {
        return Ok(());
    }
    if !volumes::is_available_for(&volume, claim) {
        return Err(PrebindError::Changed("PersistentVolume", name.to_owned()));
    }
    volume.spec.get_or_insert_default().claim_ref = Some(keelson_client::events::reference(claim));
    volume
        .annotations_mut()
        .insert(BOUND_BY_CONTROLLER.to_owned(), "yes".to_owned());
    api.replace(name, &volume).await?;
    Ok(())
}

async fn select_node(
    api: &Objects<PersistentVolumeClaim>,
    name: &str,
    node: &str,
) -> Result<(), PrebindError> {
    let mut claim = api.get(name).await?;
    match claim
        .annotations_mut()
        .insert(SELECTED_NODE.to_owned(), node.to_owned())
    {
        Some(selected) if selected == node => {}
        Some(_) => return Err(PrebindError::Changed("PVC", name.to_owned())),
        None => _ = api.replace(name, &claim).await?,
    }
    Ok(())
}

/// Waits for the name of the claim's volume. Fails if the claim is deleted or its provisioner rejects the node.
async fn bound_volume(
    api: &Objects<PersistentVolumeClaim>,
    choice: &VolumeChoice,
    waiter: &mut Waiter,
) -> Result<Box<str>, PrebindError> {
    let name = choice.claim.name_any();
    let is_settled = |claim: &PersistentVolumeClaim| {
        let is_rejected = choice.volume.is_none() && !claim.annotations().contains_key(SELECTED_NODE);
        is_rejected || Claim::new(claim).bound
    };
    let claim = waiter.settled_claim(api, &name, is_settled).await?;
    claim
        .and_then(|claim| Claim::new(&claim).volume_name)
        .ok_or(PrebindError::ProvisioningFailed(name))
}
