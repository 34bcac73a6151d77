//! Dynamic resource allocation: the cluster's devices and claims, and the allocator that matches them.
//!
//! Invariant: a device chosen for a claim counts as in use from the decision on, before the watch shows the allocation.

mod allocator;
mod extended;
mod inventory;
mod request;
mod search;
mod selector;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

pub use allocator::{AllocationError, Allocator};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClass, DeviceRequestAllocationResult, ResourceClaim, ResourceSlice,
};
use keelson_rules::devices::{self as rules};
use keelson_rules::extended_resources::ExtendedResources;
use keelson_rules::kinds::DeviceTaintRule;

use super::set;
use crate::limits::ASSUMED_DEVICES_HOLD;
use crate::model::Millis;
use crate::model::ObjectKey;
pub use crate::model::device_claim::ClaimRef;

/// Claims, slices and classes.
const KINDS: usize = 3;

/// A claim with the allocation that a scheduling decision relies on.
#[derive(Clone, Debug)]
pub struct ClaimAllocation {
    /// As cached, so it has no allocation if `allocation` is new.
    pub claim: Arc<ResourceClaim>,
    pub allocation: AllocationResult,
}

/// A watch event; `None` is a deletion.
#[derive(Debug)]
pub enum DeviceChange {
    Claim(ObjectKey, Option<Arc<ResourceClaim>>),
    Slice(Box<str>, Option<Arc<ResourceSlice>>),
    Class(Box<str>, Option<Arc<DeviceClass>>),
    /// The first list of one kind is complete.
    Synced,
}

/// Devices chosen for a claim whose allocation the watch has not shown.
#[derive(Debug, Default)]
struct Assumed {
    devices: Vec<DeviceRequestAllocationResult>,
    /// Set once the write has ended. The devices stay in use for a while, because even a failed write may have been applied.
    expires: Option<Millis>,
}

/// The objects of `resource.k8s.io`.
#[derive(Debug, Default)]
pub struct Devices {
    claims: HashMap<ObjectKey, Arc<ResourceClaim>>,
    slices: HashMap<Box<str>, Arc<ResourceSlice>>,
    classes: HashMap<Box<str>, Arc<DeviceClass>>,
    assumed: HashMap<ObjectKey, Assumed>,
    synced_kinds: usize,
    rules: HashMap<Box<str>, Arc<DeviceTaintRule>>,
    /// Nothing is allocated while rules may be missing from the cache.
    pub(super) awaits_rules: bool,
    /// Derived from `classes`.
    extended: ExtendedResources,
    /// The claims for extended resources, by the namespace and uid of their pod.
    extended_claims: HashMap<ObjectKey, ObjectKey>,
    selectors: selector::SelectorCache,
}

fn key_of(claim: &ResourceClaim) -> ObjectKey {
    let text = |field: &Option<String>| field.as_deref().unwrap_or_default().into();
    (text(&claim.metadata.namespace), text(&claim.metadata.name))
}

impl Devices {
    /// Applies an event. Returns whether anything changed.
    pub fn apply(&mut self, change: DeviceChange) -> bool {
        match change {
            DeviceChange::Claim(key, claim) => {
                if claim
                    .as_ref()
                    .is_none_or(|claim| rules::allocation(claim).is_some())
                {
                    self.assumed.remove(&key);
                }
                self.index_extended(&key, claim.as_deref());
                set(&mut self.claims, key, claim)
            }
            DeviceChange::Slice(name, slice) => set(&mut self.slices, name, slice),
            DeviceChange::Class(name, class) => {
                let changed = set(&mut self.classes, name, class);
                self.extended = ExtendedResources::new(self.classes.values().map(AsRef::as_ref));
                changed
            }
            DeviceChange::Synced => {
                self.synced_kinds += 1;
                true
            }
        }
    }

    /// Returns whether anything changed.
    pub(super) fn set_rule(&mut self, name: Box<str>, rule: Option<Arc<DeviceTaintRule>>) -> bool {
        set(&mut self.rules, name, rule)
    }

    /// Counts new allocations as made.
    pub fn assume(&mut self, allocations: &[ClaimAllocation]) {
        for new in allocations
            .iter()
            .filter(|new| rules::allocation(&new.claim).is_none())
        {
            let assumed = self.assumed.entry(key_of(&new.claim)).or_default();
            assumed.expires = None;
            for device in new
                .allocation
                .devices
                .iter()
                .flat_map(|devices| devices.results.iter().flatten())
            {
                if !assumed.devices.contains(device) {
                    assumed.devices.push(device.clone());
                }
            }
        }
    }

    /// Notes that the attempt to store these allocations is over.
    pub fn write_ended(&mut self, allocations: &[ClaimAllocation], now: Millis) {
        for written in allocations {
            if let Some(assumed) = self.assumed.get_mut(&key_of(&written.claim)) {
                assumed.expires = Some(now + ASSUMED_DEVICES_HOLD.as_millis() as Millis);
            }
        }
    }

    pub(crate) fn next_expiry(&self) -> Option<Millis> {
        self.assumed.values().filter_map(|assumed| assumed.expires).min()
    }

    /// Drops assumptions that the watch never confirmed. Returns whether there were any.
    pub fn expire(&mut self, now: Millis) -> bool {
        let before = self.assumed.len();
        self.assumed
            .retain(|_, assumed| assumed.expires.is_none_or(|at| at > now));
        self.assumed.len() < before
    }
}
