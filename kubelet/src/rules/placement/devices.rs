//! Reserves devices that a plugin reports on NUMA nodes. The plugin allocates them when the container starts.

use super::hints::{self, Hint};
use crate::system::numa::NodeSet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Device {
    pub is_healthy: bool,
    /// Empty if the plugin does not say.
    pub nodes: NodeSet,
}

/// The devices of one resource, by id.
pub(crate) type Devices = BTreeMap<String, Device>;

/// Devices that are set aside for a container. Its plugin may exchange them for others on the same nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reservation {
    pub container: String,
    pub resource: String,
    pub ids: Vec<String>,
    /// `None` for anywhere.
    pub nodes: Option<NodeSet>,
    /// Whether the container waits rather than taking devices of other nodes.
    pub is_required: bool,
}

/// The devices of one resource that one pod can get.
pub(super) struct Pool<'a> {
    all: &'a Devices,
    free: BTreeSet<&'a String>,
    /// Those of the pod's init containers that complete.
    reusable: BTreeSet<&'a String>,
}

impl<'a> Pool<'a> {
    /// `None` if no device has a NUMA node.
    pub(super) fn new(all: &'a Devices, is_taken: impl Fn(&str) -> bool) -> Option<Self> {
        let free = all
            .iter()
            .filter(|(id, device)| device.is_healthy && !is_taken(id));
        all.values().any(|device| !device.nodes.is_empty()).then(|| Self {
            all,
            free: free.map(|(id, _)| id).collect(),
            reusable: BTreeSet::new(),
        })
    }

    pub(super) fn hints(&self, count: usize, machine: NodeSet) -> Vec<Hint> {
        let places = |ids: &BTreeSet<&String>| Vec::from_iter(ids.iter().map(|id| self.all[*id].nodes));
        let (free, reusable) = (places(&self.free), places(&self.reusable));
        let could_fit = |nodes| {
            self.all
                .values()
                .filter(|device| device.nodes.intersects(nodes))
                .count()
                >= count
        };
        let fits = |nodes| {
            reusable.iter().all(|own| own.is_empty() || own.intersects(nodes))
                && reusable
                    .iter()
                    .chain(&free)
                    .filter(|own| own.intersects(nodes))
                    .count()
                    >= count
        };
        // As upstream, only nodes that have such devices are considered.
        let own = NodeSet::of(self.all.values().flat_map(|device| device.nodes.ids())).and(machine);
        hints::generate(if own.is_empty() { machine } else { own }, could_fit, fits)
    }

    /// Up to `count` devices: reusable ones, then those on `nodes`, then others.
    pub(super) fn take(&mut self, count: usize, nodes: Option<NodeSet>, completes: bool) -> Vec<String> {
        let mut free = Vec::from_iter(self.free.iter().copied());
        free.sort_by_key(|id| {
            let own = self.all[*id].nodes;
            (nodes.is_some_and(|nodes| !own.intersects(nodes)), own.is_empty())
        });
        let taken: Vec<_> = self.reusable.iter().copied().chain(free).take(count).collect();
        for id in &taken {
            self.free.remove(id);
            if completes {
                self.reusable.insert(id);
            } else {
                self.reusable.remove(id);
            }
        }
        taken.into_iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_leave_out_nodes_without_the_device() {
        let nodes = NodeSet::of([1u32]);
        let all = Devices::from([(
            "gpu".into(),
            Device {
                is_healthy: true,
                nodes,
            },
        )]);
        let hints = Pool::new(&all, |_| false)
            .unwrap()
            .hints(1, NodeSet::of([0u32, 1]));
        assert_eq!(
            hints,
            [Hint {
                nodes,
                is_preferred: true
            }]
        );
    }
}
