//! Starts the binding or provisioning of a pod's claims, and waits for the volume controller to complete it.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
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
            let name = bound_volume(&claims, &volumes, choice, &reservation.node, waiter).await?;
            let volume = volumes.get(&name).await?;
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

/// Waits for the name of the claim's volume. Fails if the claim is deleted or the choice is undone: the claim no longer
/// selects the node, or the volume is no longer reserved for it.
async fn bound_volume(
    claims: &Objects<PersistentVolumeClaim>,
    volumes: &Objects<PersistentVolume>,
    choice: &VolumeChoice,
    node: &str,
    waiter: &mut Waiter,
) -> Result<Box<str>, PrebindError> {
    let name = choice.claim.name_any();
    loop {
        let Some(claim) = claims.get_opt(&name).await? else {
            return Err(PrebindError::ProvisioningFailed(name));
        };
        let state = Claim::new(&claim);
        if state.bound
            && let Some(volume) = state.volume_name
        {
            return Ok(volume);
        }
        if let Some(chosen) = choice.volume.as_deref() {
            let volume = volumes.get(chosen).await?;
            if !volumes::names(&volume, &claim) {
                return Err(PrebindError::Changed("PersistentVolume", chosen.to_owned()));
            }
        } else if claim.annotations().get(SELECTED_NODE).map(String::as_str) != Some(node) {
            return Err(PrebindError::ProvisioningFailed(name));
        }
        waiter.wait_for_change().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use serde_json::{Value, json};
    use tokio::sync::Semaphore;

    use super::*;
    use crate::model::labels::Labels;
    use crate::testing::object;

    /// Why the binding of claim `data` on node `a` fails when the API server gives these objects in order.
    async fn failure(volume: Option<&str>, responses: Vec<Value>) -> String {
        let mut responses = responses.into_iter();
        let server = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            let body = kube::client::Body::from(responses.next().unwrap().to_string().into_bytes());
            std::future::ready(http::Response::builder().body(body))
        });
        let choice = VolumeChoice {
            claim: Arc::new(object(claim("a"))),
            volume: volume.map(Box::from),
        };
        let reservation = Reservation {
            node: "a".into(),
            node_labels: Labels::default(),
            volumes: vec![choice],
            devices: Vec::new(),
            volume_timeout: Duration::from_secs(60),
            device_timeout: Duration::ZERO,
        };
        let mut waiter = Waiter::new(Arc::new(Semaphore::new(1)));
        let client = Client::new(server, "default");
        let bound = bind(&client, "default", &reservation, &mut waiter).await;
        bound.unwrap_err().to_string()
    }

    fn claim(node: &str) -> Value {
        json!({"metadata": {"name": "data", "annotations": {SELECTED_NODE: node}}})
    }

    #[tokio::test]
    async fn fails_when_the_claim_selects_another_node() {
        let why = failure(None, vec![claim("a"), claim("b")]).await;
        assert_eq!(why, r#"provisioning failed for PVC "data""#);
    }

    #[tokio::test]
    async fn fails_when_the_volume_loses_its_claim_reference() {
        let reserved = json!({"metadata": {}, "spec": {"claimRef": {"name": "data"}}});
        let reset = json!({"metadata": {}, "spec": {}});
        let why = failure(Some("disk"), vec![reserved, claim("a"), reset]).await;
        assert_eq!(
            why,
            r#"PersistentVolume "disk" changed after the node was chosen"#
        );
    }
}
