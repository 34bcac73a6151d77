//! The static memory policy: guarantees a container its memory and huge pages on a set of NUMA nodes.
//!
//! The containers on a node all use the same set, so that each set's free memory is known.

use super::hints::{self, Affinity, Hint};
use crate::settings::numa::Memory;
use crate::system::numa::NodeSet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes by resource name.
pub(super) type Request = BTreeMap<String, u64>;

/// A container's share of one type of memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    pub nodes: NodeSet,
    pub resource: String,
    /// An init container's block excludes what later containers reuse.
    pub bytes: u64,
}

/// Why memory cannot be guaranteed, in upstream's words.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "[memorymanager] failed to get the default NUMA affinity, no NUMA nodes with enough memory is available"
    )]
    NoNodes,
    #[error("[memorymanager] failed to find the default preferred hint")]
    NoPreferredNodes,
    #[error("[memorymanager] failed to find NUMA nodes to extend the current topology hint")]
    NoExtension,
    #[error("[memorymanager] failed to find the extended preferred hint")]
    NoPreferredExtension,
    #[error("[memorymanager] preferred hint violates NUMA node allocation")]
    OverlappingSets,
}

/// The use of one NUMA node.
#[derive(Clone, Debug)]
pub(crate) struct NodeUse {
    pub free: BTreeMap<String, u64>,
    pub blocks: usize,
    /// The set that its blocks use.
    pub group: NodeSet,
}

/// The use of all nodes.
pub(crate) struct Ledger<'a> {
    capacity: &'a Memory,
    pub nodes: BTreeMap<u16, NodeUse>,
}

impl<'a> Ledger<'a> {
    pub(crate) fn new<'b>(capacity: &'a Memory, blocks: impl IntoIterator<Item = &'b Block>) -> Self {
        let mut nodes = BTreeMap::new();
        for (id, types) in capacity {
            let idle = NodeUse {
                free: types
                    .iter()
                    .map(|(name, one)| (name.clone(), one.allocatable))
                    .collect(),
                blocks: 0,
                group: NodeSet::of([*id]),
            };
            nodes.insert(*id, idle);
        }
        let mut ledger = Self { capacity, nodes };
        let mut blocks = Vec::from_iter(blocks);
        // Wide blocks can make way for narrow ones.
        blocks.sort_by_key(|block| block.nodes.len());
        blocks
            .into_iter()
            .for_each(|block| ledger.charge(block, block.bytes));
        ledger
    }

    fn charge(&mut self, block: &Block, mut bytes: u64) {
        for id in block.nodes.ids() {
            let Some(node) = self.nodes.get_mut(&id) else {
                continue;
            };
            node.blocks += 1;
            node.group = block.nodes;
            if let Some(free) = node.free.get_mut(&block.resource) {
                bytes -= take_from(free, bytes);
            }
        }
    }

    fn members(&self, nodes: NodeSet) -> impl Iterator<Item = &NodeUse> {
        nodes.ids().filter_map(|id| self.nodes.get(&id))
    }

    fn has_room(&self, nodes: NodeSet, request: &Request, reusable: &[&mut Block]) -> bool {
        request.iter().all(|(name, bytes)| {
            let free: u64 = self.members(nodes).filter_map(|node| node.free.get(name)).sum();
            let own = reusable
                .iter()
                .filter(|block| block.nodes == nodes && block.resource == *name);
            free + own.map(|block| block.bytes).sum::<u64>() >= *bytes
        })
    }

    fn overlaps_another_set(&self, nodes: NodeSet) -> bool {
        self.members(nodes)
            .any(|node| node.blocks > 0 && node.group != nodes)
    }

    /// `reusable` are the blocks of the pod's init containers that complete.
    pub(super) fn hints(&self, request: &Request, reusable: &[&mut Block]) -> Vec<Hint> {
        let could_fit = |nodes: NodeSet| {
            request.iter().all(|(name, bytes)| {
                let types = nodes.ids().filter_map(|id| self.capacity.get(&id)?.get(name));
                types.map(|one| one.allocatable).sum::<u64>() >= *bytes
            })
        };
        let fits = |nodes| !self.overlaps_another_set(nodes) && self.has_room(nodes, request, reusable);
        hints::generate(NodeSet::of(self.nodes.keys().copied()), could_fit, fits)
    }

    /// Takes a container's memory from the affinity's nodes, or from a set that includes them.
    pub(super) fn take(
        &mut self,
        request: &Request,
        affinity: Affinity,
        reusable: &mut [&mut Block],
    ) -> Result<Vec<Block>, Error> {
        let nodes = self.choose(request, affinity, reusable)?;
        let mut blocks = Vec::new();
        for (name, bytes) in request {
            let mut missing = *bytes;
            for own in reusable
                .iter_mut()
                .filter(|block| block.nodes == nodes && block.resource == *name)
            {
                missing -= take_from(&mut own.bytes, missing);
            }
            let block = Block {
                nodes,
                resource: name.clone(),
                bytes: *bytes,
            };
            self.charge(&block, missing);
            blocks.push(block);
        }
        Ok(blocks)
    }

    fn choose(
        &self,
        request: &Request,
        affinity: Affinity,
        reusable: &[&mut Block],
    ) -> Result<NodeSet, Error> {
        let (errors, included) = match affinity.nodes {
            None => ([Error::NoNodes, Error::NoPreferredNodes], NodeSet::default()),
            Some(nodes) if !self.has_room(nodes, request, &[]) => {
                ([Error::NoExtension, Error::NoPreferredExtension], nodes)
            }
            Some(nodes) if !self.overlaps_another_set(nodes) => return Ok(nodes),
            Some(nodes) if nodes.len() > 1 => return Err(Error::OverlappingSets),
            // Upstream would split the node from its set, and then lose track of the set's memory.
            Some(nodes) => ([Error::NoExtension, Error::NoPreferredExtension], nodes),
        };
        let [none, not_preferred] = errors;
        let mut hints = self.hints(request, reusable).into_iter();
        match hints.find(|hint| included.is_subset(hint.nodes)) {
            None => Err(none),
            Some(hint) if affinity.is_preferred && !hint.is_preferred => Err(not_preferred),
            Some(hint) => Ok(hint.nodes),
        }
    }
}

/// The uids of the pods that have memory on nodes where this pod's does not fit beside everyone's. `pods` is by uid.
pub(crate) fn rivals(
    capacity: &Memory,
    pods: &BTreeMap<String, Vec<Block>>,
    pod_uid: &str,
) -> BTreeSet<String> {
    let mut rivals = BTreeSet::new();
    for own in pods.get(pod_uid).into_iter().flatten() {
        let competes = |block: &Block| block.resource == own.resource && block.nodes.intersects(own.nodes);
        let blocks = pods.values().flatten().filter(|block| competes(block));
        let used = blocks.map(|block| block.bytes).fold(0, u64::saturating_add);
        let types = own
            .nodes
            .ids()
            .filter_map(|id| capacity.get(&id)?.get(&own.resource));
        if used > types.map(|one| one.allocatable).sum::<u64>() {
            let others = pods
                .iter()
                .filter(|(uid, blocks)| *uid != pod_uid && blocks.iter().any(competes));
            rivals.extend(others.map(|(uid, _)| uid.clone()));
        }
    }
    rivals
}

/// Subtracts up to `wanted`, and returns how much.
fn take_from(available: &mut u64, wanted: u64) -> u64 {
    let taken = wanted.min(*available);
    *available -= taken;
    taken
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::numa::Capacity;

    #[test]
    fn pods_are_rivals_only_where_their_memory_does_not_fit_together() {
        let node = |id: u16| {
            let capacity = Capacity {
                total: 10,
                reserved: 0,
                allocatable: 10,
            };
            (id, BTreeMap::from([("memory".to_owned(), capacity)]))
        };
        let capacity = Memory::from([node(0), node(1)]);
        let pod = |uid: &str, id: u16, bytes: u64| {
            let block = Block {
                nodes: NodeSet::of([id]),
                resource: "memory".into(),
                bytes,
            };
            (uid.to_owned(), vec![block])
        };
        for (id, bytes, count) in [(0, 5, 1), (0, 4, 0), (1, 10, 0)] {
            let pods = BTreeMap::from([pod("old", 0, 6), pod("new", id, bytes)]);
            assert_eq!(rivals(&capacity, &pods, "new").len(), count, "{id} {bytes}");
        }
    }
}
