//! The claims for extended resources: planned ones, which exist only in the cache, and those left by failed attempts.

use std::sync::Arc;

use k8s_openapi::api::resource::v1::{DeviceClaim, DeviceRequest, ExactDeviceRequest, ResourceClaim};
use keelson_rules::devices as rules;
use keelson_rules::extended_resources::pod_of;
use keelson_rules::field::Field;

use super::search::Request;
use super::{ClaimAllocation, Devices};
use crate::model::ObjectKey;
use crate::model::class::Requirements;
use crate::model::pod::Pod;

/// Starts the name of a planned claim, which no object can have. The pod's uid follows.
const PLANNED: &str = "<extended-resources>";

fn planned_key(pod_uid: &str) -> ObjectKey {
    ("".into(), format!("{PLANNED}{pod_uid}").into())
}

/// A claim with one request per resource, named after it.
pub(super) fn planned_claim(requests: &[&Request]) -> ResourceClaim {
    let all = requests.iter().flat_map(|request| &request.alternatives);
    let requests = all.map(|alternative| DeviceRequest {
        name: alternative.name.clone(),
        exactly: Some(ExactDeviceRequest {
            device_class_name: alternative.spec.device_class_name.clone(),
            ..ExactDeviceRequest::default()
        }),
        first_available: None,
    });
    let mut claim = ResourceClaim::default();
    claim.metadata.name = Some(PLANNED.to_owned());
    claim.spec.or_default_mut().devices = Some(DeviceClaim {
        requests: Some(requests.collect()),
        ..DeviceClaim::default()
    });
    claim
}

impl ClaimAllocation {
    /// Whether the claim is for extended resources and has yet to be created.
    pub(crate) fn is_planned(&self) -> bool {
        let name = self.claim.metadata.name.as_deref();
        name.is_some_and(|name| name.starts_with(PLANNED))
    }

    /// Gives a planned claim the name under which its devices are assumed.
    pub(crate) fn assign_to(&mut self, pod: &Pod) {
        if self.is_planned() {
            Arc::make_mut(&mut self.claim).metadata.name = Some(planned_key(&pod.uid.0).1.into());
        }
    }
}

impl Devices {
    /// Whether a class provides the resource on the nodes that do not have it themselves.
    pub(crate) fn provides(&self, resource: &str) -> bool {
        self.extended.class_of(resource).is_some()
    }

    /// Whether the pod has claims, or requests a resource that a class provides.
    pub(crate) fn are_needed_by(&self, pod: &Requirements) -> bool {
        let mut scalars = pod.request.scalars.iter();
        !pod.device_claims.is_empty() || scalars.any(|(name, count)| *count > 0 && self.provides(name))
    }

    /// The claim that an earlier attempt created for a pod that is still pending.
    pub(crate) fn leftover_claim(&self, pod: &Pod) -> Option<&ResourceClaim> {
        if self.extended_claims.is_empty() {
            return None;
        }
        let key = self
            .extended_claims
            .get(&(pod.class.namespace.clone(), pod.uid.0.clone()))?;
        let claim = self.claims.get(key)?;
        claim
            .metadata
            .deletion_timestamp
            .is_none()
            .then_some(claim.as_ref())
    }

    /// Frees the devices of the pod's planned claim once its write has ended. Returns whether there were any.
    pub(crate) fn release_planned(&mut self, pod_uid: &str) -> bool {
        if self.assumed.is_empty() {
            return false;
        }
        let key = planned_key(pod_uid);
        self.assumed
            .get(&key)
            .is_some_and(|assumed| assumed.expires.is_some())
            && self.assumed.remove(&key).is_some()
    }

    /// Keeps the index of claims by pod. An allocation replaces what was assumed for the planned claim.
    pub(super) fn index_extended(&mut self, key: &ObjectKey, new: Option<&ResourceClaim>) {
        if let Some(uid) = self.claims.get(key).and_then(|old| pod_of(old)) {
            let pod = (key.0.clone(), uid.into());
            if self.extended_claims.get(&pod) == Some(key) {
                self.extended_claims.remove(&pod);
            }
        }
        if let Some(uid) = new.and_then(pod_of) {
            self.extended_claims
                .insert((key.0.clone(), uid.into()), key.clone());
            if new.and_then(rules::allocation).is_some() {
                self.assumed.remove(&planned_key(uid));
            }
        }
    }
}
