//! Dynamic resource allocation: which ResourceClaims a pod uses, and who has reserved a claim.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceRequestAllocationResult, DeviceTaint, DeviceToleration, ResourceClaim,
    ResourceClaimConsumerReference, ResourceClaimStatus,
};

use crate::kinds::DeviceTaintRule;
use crate::taints::{TaintRef, TolerationRef};

/// Set by the scheduler before it allocates a claim.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// The ResourceClaim behind an entry of a pod's `resourceClaims`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimName<'a> {
    Known(&'a str),
    /// It has not been generated from its template yet.
    Pending,
    /// The pod's status says that the entry needs no claim.
    NotNeeded,
}

/// The entries of `spec.resourceClaims`.
pub fn pod_claims(pod: &Pod) -> &[PodResourceClaim] {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.resource_claims.as_deref())
        .unwrap_or_default()
}

/// Resolves an entry. The caller must check that the pod owns a claim that was generated from a template.
pub fn claim_name<'a>(pod: &'a Pod, entry: &'a PodResourceClaim) -> ClaimName<'a> {
    if let Some(name) = &entry.resource_claim_name {
        return ClaimName::Known(name);
    }
    let mut statuses = pod
        .status
        .iter()
        .flat_map(|status| status.resource_claim_statuses.iter().flatten());
    match statuses.find(|status| status.name == entry.name) {
        Some(status) => status
            .resource_claim_name
            .as_deref()
            .map_or(ClaimName::NotNeeded, ClaimName::Known),
        None => ClaimName::Pending,
    }
}

/// The claim's allocation, if it has one.
pub fn allocation(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

/// The devices allocated to the claim.
pub fn allocated(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    allocation(claim)
        .and_then(|allocation| allocation.devices.as_ref()?.results.as_deref())
        .unwrap_or_default()
}

/// Everything that has reserved the claim.
pub fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim
        .status
        .as_ref()
        .and_then(|status| status.reserved_for.as_deref())
        .unwrap_or_default()
}

/// The pods that have reserved the claim.
pub fn reserving_pods(claim: &ResourceClaim) -> impl Iterator<Item = &ResourceClaimConsumerReference> {
    consumers(claim).iter().filter(|consumer| {
        consumer.resource == "pods" && consumer.api_group.as_ref().is_none_or(String::is_empty)
    })
}

/// Reserves the claim for a pod. Returns false if it already was.
pub fn reserve(claim: &mut ResourceClaim, pod_name: &str, pod_uid: &str) -> bool {
    let consumers = claim
        .status
        .get_or_insert_default()
        .reserved_for
        .get_or_insert_default();
    if consumers.iter().any(|consumer| consumer.uid == pod_uid) {
        return false;
    }
    consumers.push(ResourceClaimConsumerReference {
        api_group: None,
        resource: "pods".to_owned(),
        name: pod_name.to_owned(),
        uid: pod_uid.to_owned(),
    });
    true
}

/// Removes a reservation. A claim that the scheduler allocated is deallocated when none is left.
pub fn unreserve(claim: &mut ResourceClaim, uid: &str) {
    let status = claim.status.get_or_insert_default();
    let consumers = status.reserved_for.get_or_insert_default();
    consumers.retain(|consumer| consumer.uid != uid);
    if consumers.is_empty() && claim.metadata.finalizers.iter().flatten().any(|f| f == FINALIZER) {
        *status = ResourceClaimStatus::default();
    }
}

/// Whether a toleration covers a device's taint.
pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let [key, operator, value, effect] = [
        &toleration.key,
        &toleration.operator,
        &toleration.value,
        &toleration.effect,
    ]
    .map(|field| field.as_deref().unwrap_or_default());
    TolerationRef {
        key,
        operator,
        value,
        effect,
    }
    .tolerates(TaintRef {
        key: &taint.key,
        value: taint.value.as_deref().unwrap_or_default(),
        effect: &taint.effect,
    })
}

/// The taint that a rule gives to a device. An empty selector matches all devices, and an absent one none.
pub fn rule_taint(rule: &DeviceTaintRule, driver: &str, pool: &str, device: &str) -> Option<DeviceTaint> {
    let (selector, taint) = (rule.spec.device_selector.as_ref()?, &rule.spec.taint);
    [
        (&selector.driver, driver),
        (&selector.pool, pool),
        (&selector.device, device),
    ]
    .iter()
    .all(|(wanted, name)| wanted.as_deref().is_none_or(|wanted| wanted == *name))
    .then(|| DeviceTaint {
        effect: taint.effect.clone(),
        key: taint.key.clone(),
        time_added: taint.time_added.clone(),
        value: taint.value.clone(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rule_taints_the_devices_that_match_all_its_fields() {
        for (selector, matches) in [
            (json!(null), false),
            (json!({}), true),
            (json!({"driver": "d", "pool": "p", "device": "x"}), true),
            (json!({"driver": "d", "pool": "other"}), false),
            (json!({"device": "other"}), false),
        ] {
            let rule = serde_json::from_value(json!({"spec": {"deviceSelector": selector}})).unwrap();
            assert_eq!(rule_taint(&rule, "d", "p", "x").is_some(), matches, "{selector}");
        }
    }
}
