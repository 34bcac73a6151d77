//! Stores the allocation and reservation of a pod's ResourceClaims, and waits for the devices' binding conditions.

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_rules::devices::{self, FINALIZER};
use kube::{Client, ResourceExt};

use super::PrebindError;
use super::waits::Waiter;
use crate::cache::devices::ClaimAllocation;
use crate::cache::reservation::Reservation;
use crate::limits::VOLUME_WAITS_MAX;
use crate::model::pod::Pod;
use crate::requests::Objects;

pub(super) async fn reserve(
    client: &Client,
    pod: &Pod,
    reservation: &Reservation,
    waiter: &mut Waiter,
) -> Result<(), PrebindError> {
    let api = Objects::new(client, Some(&pod.class.namespace));
    let mut stored = Vec::new();
    for wanted in &reservation.devices {
        let created = match wanted.is_planned() {
            true => Some(super::extended::create(client, pod, wanted).await?),
            false => None,
        };
        stored.push(store_with_retries(&api, pod, created.as_ref().unwrap_or(wanted)).await?);
    }
    for claim in stored.iter().filter(|claim| readiness(claim) != Some(true)) {
        let name = claim.name_any();
        let settled = waiter.settled_claim(&api, &name, |claim| readiness(claim).is_some());
        let latest = tokio::time::timeout(reservation.device_timeout, settled)
            .await
            .unwrap_or(Ok(None))?;
        if latest.as_ref().and_then(readiness) != Some(true) {
            waiter.acquire().await;
            let mut claim = api.get(&name).await?;
            devices::unreserve(&mut claim, &pod.uid.0);
            api.replace_status(&name, &claim).await?;
            return Err(PrebindError::DevicesNotReady(name));
        }
    }
    Ok(())
}

/// Pods that share a claim conflict with each other, and one of them wins each round.
async fn store_with_retries(
    api: &Objects<ResourceClaim>,
    pod: &Pod,
    wanted: &ClaimAllocation,
) -> Result<ResourceClaim, PrebindError> {
    for _ in 0..VOLUME_WAITS_MAX {
        match store(api, pod, wanted).await {
            Err(PrebindError::Api(kube::Error::Api(status))) if status.code == 409 => {}
            outcome => return outcome,
        }
    }
    Err(PrebindError::Changed("ResourceClaim", wanted.claim.name_any()))
}

async fn store(
    api: &Objects<ResourceClaim>,
    pod: &Pod,
    wanted: &ClaimAllocation,
) -> Result<ResourceClaim, PrebindError> {
    let name = wanted.claim.name_any();
    let mut claim = api.get(&name).await?;
    if claim.uid() != wanted.claim.uid()
        || claim.metadata.deletion_timestamp.is_some()
        || devices::allocation(&claim) != devices::allocation(&wanted.claim)
    {
        return Err(PrebindError::Changed("ResourceClaim", name));
    }
    if devices::allocation(&claim).is_none() {
        if !claim.finalizers().iter().any(|finalizer| finalizer == FINALIZER) {
            claim.finalizers_mut().push(FINALIZER.to_owned());
            claim = api.replace(&name, &claim).await?;
        }
        claim.status.get_or_insert_default().allocation = Some(stamped(wanted.allocation.clone()));
    }
    devices::reserve(&mut claim, &pod.name, &pod.uid.0);
    Ok(api.replace_status(&name, &claim).await?)
}

/// Adds the parts of an allocation that need a clock or randomness.
fn stamped(mut allocation: AllocationResult) -> AllocationResult {
    allocation.allocation_timestamp = Some(Time(Timestamp::now()));
    let results = allocation
        .devices
        .iter_mut()
        .flat_map(|devices| devices.results.iter_mut().flatten());
    results
        .filter_map(|result| result.share_id.as_mut())
        .for_each(|id| *id = uuid::Uuid::new_v4().to_string());
    allocation
}

/// True if all binding conditions hold, false if a failure condition does, and `None` while neither is the case.
fn readiness(claim: &ResourceClaim) -> Option<bool> {
    let mut all_ready = true;
    for result in devices::allocated(claim) {
        let mut statuses = claim
            .status
            .iter()
            .flat_map(|status| status.devices.iter().flatten());
        let status = statuses.find(|s| {
            (&s.driver, &s.pool, &s.device, &s.share_id)
                == (&result.driver, &result.pool, &result.device, &result.share_id)
        });
        let conditions = status
            .and_then(|status| status.conditions.as_deref())
            .unwrap_or_default();
        let holds = |type_: &String| conditions.iter().any(|c| c.type_ == *type_ && c.status == "True");
        if result.binding_failure_conditions.iter().flatten().any(holds) {
            return Some(false);
        }
        all_ready &= result.binding_conditions.iter().flatten().all(holds);
    }
    all_ready.then(|| devices::allocation(claim).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn binding_conditions_decide_readiness() {
        let result = json!({"bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"]});
        for (type_, expected) in [("Attached", Some(true)), ("Broken", Some(false)), ("Other", None)] {
            let condition =
                json!({"type": type_, "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"});
            let status = json!({"allocation": {"devices": {"results": [result]}},
                "devices": [{"conditions": [condition]}]});
            assert_eq!(
                readiness(&crate::testing::object(json!({"status": status}))),
                expected
            );
        }
    }
}
