//! The devices that drivers publish, and how much of them is in use.
//!
//! Exclusive use, the capacity of a shareable device and the counters that partitions share are all [`Resource`]s with a
//! limit, so one check covers them.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{
    Device, DeviceAttribute, DeviceRequestAllocationResult, ResourceSliceSpec,
};
use keelson_rules::node_affinity;
use keelson_rules::quantity::Quantity;

use super::Devices;
use crate::model::node::Node;

/// Driver and pool name.
type PoolId<'a> = (&'a str, &'a str);

/// A device and the slice that publishes it.
#[derive(Clone, Copy)]
pub(super) struct Offered<'a> {
    pub slice: &'a ResourceSliceSpec,
    pub device: &'a Device,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Resource<'a> {
    /// The number of allocations of a device.
    Device(PoolId<'a>, &'a str),
    /// Device and capacity name.
    Capacity(PoolId<'a>, &'a str, &'a str),
    /// Counter set and counter name.
    Counter(PoolId<'a>, &'a str, &'a str),
}

pub(super) type Amounts<'a> = Vec<(Resource<'a>, Quantity)>;

fn pool_id(slice: &ResourceSliceSpec) -> PoolId<'_> {
    (&slice.driver, &slice.pool.name)
}

impl<'a> Offered<'a> {
    pub(super) fn id(self) -> Resource<'a> {
        Resource::Device(pool_id(self.slice), &self.device.name)
    }

    pub(super) fn is_shareable(self) -> bool {
        self.device.allow_multiple_allocations == Some(true)
    }

    pub(super) fn node_name(self) -> Option<&'a str> {
        self.slice
            .node_name
            .as_deref()
            .or(self.device.node_name.as_deref())
            .filter(|name| !name.is_empty())
    }

    pub(super) fn node_selector(self) -> Option<&'a NodeSelector> {
        self.slice
            .node_selector
            .as_ref()
            .or(self.device.node_selector.as_ref())
    }

    /// Splits an attribute or capacity name into domain and identifier. The default domain is the driver's name.
    pub(super) fn qualified(self, name: &'a str) -> (&'a str, &'a str) {
        name.split_once('/').unwrap_or((&self.slice.driver, name))
    }

    pub(super) fn attribute(self, name: &'a str) -> Option<&'a DeviceAttribute> {
        let mut all = self.device.attributes.iter().flatten();
        all.find_map(|(own, value)| (self.qualified(own) == self.qualified(name)).then_some(value))
    }

    /// What one allocation uses. Only the first allocation of a device consumes its counters.
    pub(super) fn demand(self, capacity: &[(&'a str, Quantity)], is_first: bool) -> Amounts<'a> {
        let pool = pool_id(self.slice);
        let mut demand = vec![(self.id(), Quantity::from_i64(1))];
        demand.extend(
            capacity
                .iter()
                .map(|(name, amount)| (Resource::Capacity(pool, &self.device.name, name), *amount)),
        );
        for set in self
            .device
            .consumes_counters
            .iter()
            .flatten()
            .filter(|_| is_first)
        {
            demand.extend(set.counters.iter().map(|(name, counter)| {
                (
                    Resource::Counter(pool, &set.counter_set, name),
                    Quantity::parse_or_zero(&counter.value.0),
                )
            }));
        }
        demand
    }
}

#[derive(Default)]
pub(super) struct Inventory<'a> {
    /// By node name; under the empty name, the devices that several nodes can reach.
    devices: HashMap<&'a str, Vec<Offered<'a>>>,
    limits: HashMap<Resource<'a>, Quantity>,
    used: HashMap<Resource<'a>, Quantity>,
}

impl<'a> Inventory<'a> {
    /// Only the latest generation of each pool counts, and only once all its slices are published.
    pub(super) fn new(
        state: &'a Devices,
        in_use: impl Iterator<Item = &'a DeviceRequestAllocationResult>,
    ) -> Self {
        let mut pools: BTreeMap<PoolId, BTreeMap<&str, &ResourceSliceSpec>> = BTreeMap::new();
        for (name, slice) in &state.slices {
            pools
                .entry(pool_id(&slice.spec))
                .or_default()
                .insert(name, &slice.spec);
        }
        let mut inventory = Self::default();
        for mut slices in pools.into_values() {
            let latest = slices.values().map(|slice| slice.pool.generation).max();
            slices.retain(|_, slice| Some(slice.pool.generation) == latest);
            if slices
                .values()
                .all(|slice| slice.pool.resource_slice_count == slices.len() as i64)
            {
                slices.into_values().for_each(|slice| inventory.add_slice(slice));
            }
        }
        let by_id: HashMap<_, _> = inventory
            .devices
            .values()
            .flatten()
            .map(|offered| (offered.id(), *offered))
            .collect();
        for result in in_use.filter(|result| result.admin_access != Some(true)) {
            if let Some(offered) =
                by_id.get(&Resource::Device((&result.driver, &result.pool), &result.device))
            {
                inventory.add_use(*offered, result);
            }
        }
        inventory
    }

    fn add_slice(&mut self, slice: &'a ResourceSliceSpec) {
        let pool = pool_id(slice);
        for set in slice.shared_counters.iter().flatten() {
            for (name, counter) in &set.counters {
                self.limits.insert(
                    Resource::Counter(pool, &set.name, name),
                    Quantity::parse_or_zero(&counter.value.0),
                );
            }
        }
        for device in slice.devices.iter().flatten() {
            let offered = Offered { slice, device };
            self.devices
                .entry(offered.node_name().unwrap_or_default())
                .or_default()
                .push(offered);
            let allocations = if offered.is_shareable() { i64::MAX } else { 1 };
            self.limits.insert(offered.id(), Quantity::from_i64(allocations));
            for (name, capacity) in device.capacity.iter().flatten() {
                self.limits.insert(
                    Resource::Capacity(pool, &device.name, name),
                    Quantity::parse_or_zero(&capacity.value.0),
                );
            }
        }
    }

    fn add_use(&mut self, offered: Offered<'a>, result: &'a DeviceRequestAllocationResult) {
        if result.share_id.is_none() {
            // An exclusive allocation stays exclusive if the device later becomes shareable.
            self.limits.insert(offered.id(), Quantity::from_i64(1));
        }
        let consumed = result.consumed_capacity.iter().flatten();
        let consumed: Vec<_> = consumed
            .map(|(name, amount)| (name.as_str(), Quantity::parse_or_zero(&amount.0)))
            .collect();
        for (resource, amount) in offered.demand(&consumed, !self.is_used(offered)) {
            let used = self.used.entry(resource).or_default();
            *used = used.add(&amount);
        }
    }

    pub(super) fn reachable_from(&self, node: &Node) -> Vec<Offered<'a>> {
        let all = [&*node.name, ""]
            .into_iter()
            .filter_map(|name| self.devices.get(name))
            .flatten();
        all.filter(|offered| is_reachable(offered.node_selector(), node))
            .copied()
            .collect()
    }

    pub(super) fn is_used(&self, offered: Offered<'a>) -> bool {
        self.used.contains_key(&offered.id())
    }

    pub(super) fn remaining(&self, resource: &Resource<'a>) -> Quantity {
        let [limit, used] =
            [&self.limits, &self.used].map(|all| all.get(resource).copied().unwrap_or_default());
        limit.sub(&used)
    }
}

/// Whether the node matches the selector of a device or an allocation. Without a selector all nodes do.
pub(super) fn is_reachable(selector: Option<&NodeSelector>, node: &Node) -> bool {
    selector.is_none_or(|selector| node_affinity::selects(selector, &node.name, |key| node.labels.get(key)))
}
